"""The code in docs/guides/participants.md."""

from pathlib import Path

import pytest

from ratchet import Append, Committer, Json, Pipeline, Topic
from tests.unit.test_docs import blocks

from .readers import tuples

GUIDE = Path(__file__).parents[2] / "docs" / "guides" / "participants.md"
NAMES = {}
for _, _, text in blocks(GUIDE):
    exec(compile(text, str(GUIDE), "exec"), NAMES)
count_per_batch = NAMES["count_per_batch"]


def test_the_committer_replaces_its_result_at_a_replay(sandbox):
    committer = Committer(f"{__name__}:count_per_batch", revisable=NAMES["COMMITTER"].revisable)
    sinks = [Append("orders", columns="id int")]
    spec = Pipeline(name="sizes", source=Topic("t", value=Json("id int")), sinks=sinks, committers=[committer])
    box = sandbox(spec, setup="create table batch_sizes (txid bigint, size bigint)")
    box.commit([{"id": 1}, {"id": 2}])
    box.commit([{"id": 3}])
    box.replay(1, [{"id": 1}, "bad"])
    assert tuples(box, "select * from batch_sizes order by txid") == [(1, 1), (2, 1)]


@pytest.mark.all
@pytest.mark.timeout(900)
def test_the_guides_tests_pass(tmp_path):
    NAMES["test_the_histogram_follows_a_replay"]()
    NAMES["test_the_sink_conforms"](tmp_path)
    assert len(list(tmp_path.iterdir())) > 50
