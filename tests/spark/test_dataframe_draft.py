"""The transform that `ratchet init --dataframe` writes runs on Spark, and so does the example in its comments."""

import re
import sys
from decimal import Decimal

import pytest

from ratchet.testing import Record, run
from tests.formats import test_drafts
from tests.formats.connect_records import change
from tests.formats.test_nested_drafts import ODD_NAMES
from tests.ledger.guides.example import Block

init = test_drafts.init
BASKETS = [
    {"order": 1, "customer": dict.fromkeys(ODD_NAMES, 1), "items": [{"sku": "b"}, {"sku": "a"}]},
    {"order": 2, "customer": None, "items": [{"sku": "c"}]},
    {"order": 3, "customer": None, "items": []},
]


@pytest.fixture
def draft_of(init, monkeypatch):
    def create(*arguments, **options):
        draft = init(*arguments, "--dataframe", **options)
        monkeypatch.syspath_prepend(draft.layout.dags)
        return draft

    yield create
    for module in ("ratchet_jobs", "ratchet_jobs.t"):
        sys.modules.pop(module, None)


@pytest.mark.slow
@pytest.mark.all(except_first=True)
@pytest.mark.parametrize("records", [BASKETS, [BASKETS]], ids=["objects", "array"])
def test_explode_example(draft_of, session, records):
    draft = draft_of(records)
    file = draft.layout.transforms / "t.py"
    assert not re.search(r"\b_(partition|offset|n|deleted|record)\b", file.read_text())
    sink = re.search(r"# (Append.*)", file.read_text())[1]
    file.write_text(re.sub(r"# (?=\S+ = )", "", file.read_text()))
    spec = Block("python", "", draft.text.replace("sinks=[", f"sinks=[{sink}")).spec()
    result = run(spec, records, spark=session)
    assert result["t"] == BASKETS
    assert [row["item"]["sku"] for row in result["t_items"]] == ["b", "a", "c"]


@pytest.mark.all
def test_deletions_pass_through(draft_of, session):
    values = [change({"id": 1, "v": 1}), change({"id": 2, "v": 2}), change({"id": 1, "v": 1}, "d")]
    keys = [{"id": 1}, {"id": 2}, {"id": 1}]
    spec = draft_of(values, "--transform", keys=keys).spec
    assert run(spec, list(map(Record, values, keys)), spark=session)["t"] == [{"id": 2, "v": 2}]


@pytest.mark.slow
def test_products_of_inferred_decimals_are_exact(init, session):
    draft = init([{"price": Decimal("0.00000123"), "fee": Decimal("19.99"), "qty": 3}])
    schema = ", ".join(f"{name} {kind}" for name, kind in draft.types.items())
    products = session.createDataFrame(draft.rows, schema).selectExpr("price * qty", "fee * qty", "price * fee")
    assert tuple(products.first()) == (Decimal("0.00000369"), Decimal("59.97"), Decimal("0.0000245877"))
