"""The code in docs/guides/extending.md."""

from pathlib import Path

import pytest

from tests.ledger.guides.example import opening
from tests.unit.test_docs import blocks

from .readers import tuples

pytestmark = pytest.mark.all

GUIDE = Path(__file__).parents[2] / "docs" / "guides" / "extending.md"


def function_of_the_guide(name):
    """Run the block that defines the function in a namespace of its own, because several blocks define PIPELINE."""
    (text,) = (text for _, _, text in blocks(GUIDE) if f"def {name}(" in text)
    names = {"__name__": __name__}
    exec(compile(text, str(GUIDE), "exec"), names)
    return names[name]


def test_the_committer_replaces_its_result_at_a_replay(postgres):
    with opening(GUIDE.name, postgres.ledger_url) as box:
        box.commit([{"id": 3}])
        box.replay(1, [{"id": 1}, "bad"])
        assert tuples(box, "select * from batch_sizes order by txid") == [(1, 1), (2, 1)]


@pytest.mark.all
@pytest.mark.timeout(900)
def test_the_guides_tests_pass(tmp_path):
    function_of_the_guide("test_the_histogram_follows_a_replay")()
    function_of_the_guide("test_the_sink_conforms")(tmp_path)
    assert len(list(tmp_path.iterdir())) > 50
