"""Releases into an Append whose columns have changed since the transaction was committed."""

# ruff: noqa: S608

from contextlib import ExitStack
from decimal import Decimal

import pytest
from deltalake import DeltaTable

from ratchet import Append, DeltaLake, Json, Pipeline, Table, Topic
from ratchet.operate.deletion.erase import erase
from ratchet.operate.deletion.erase_direct import record_deletion
from ratchet.operate.delivery.destinations import How, attach, detach
from ratchet.operate.verification.destinations import tally
from ratchet.testing import Endpoint, Sandbox
from tests.participants.readers import tuples

pytestmark = pytest.mark.slow

AUDIT = "a test", "amy"
COPY, STORED = Table("copied", database="other"), 'ratchet_delta."public.sales"'
OWN = (
    "create table sales (id int, n smallint, fee numeric(4,2), note text, "
    "_topic text, _partition int, _offset bigint, _n int, _txid bigint)"
)
RECORDS = [
    {"id": 1, "n": 2**40, "fee": 0.125, "note": "ü"},
    {"id": 2, "n": -7, "fee": 12.5, "note": "old"},
    {"id": 3, "n": 70_000, "note": "東京"},
    {"id": 4},
    {"id": 5, "n": "never"},
]
VERSIONS = [
    "id int, n smallint, fee decimal(4,2)",
    "id int, n int, fee decimal(4,2), note string",
    "note string, id int, n bigint, fee decimal(20,3)",
]
ROWS = [
    (1, 2**40, Decimal("0.125"), "ü"),
    (2, -7, Decimal("12.5"), None),
    (3, 70_000, None, "東京"),
    (4, None, None, None),
]


def spec(version, columns=None, **options):
    sink = Append("sales", columns=columns or VERSIONS[version], **options)
    return Pipeline(name="sales", source=Topic("sales", value=Json(VERSIONS[version])), sinks=[sink])


def rows(box, table):
    return tuples(box, f"select id, n, fee, note from {table} where _txid = 1 order by id")


def faults(box):
    checks = tally(box._ledger, box.spec, box._open, contents=True)
    return box.verify() + [fault for check in checks for fault in check.faults]


def assert_damage_is_found(box, table):
    for key, column, wrong in [
        (1, "n", 2**41),
        (2, "n", 2**32 - 7),
        (2, "fee", 12.501),
        (3, "note", None),
        (4, "n", 2**40),
    ]:
        ((right,),) = tuples(box, f"select {column} from {table} where id = {key} and _txid = 1")
        update = f"update {table} set {column} = %s where id = {key} and _txid = 1"
        box.query(update, [wrong])
        (fault,) = faults(box)
        assert "transaction 1 " in fault
        box.query(update, [right])
    assert faults(box) == []


@pytest.fixture
def loaded(postgres):
    with ExitStack() as stack:

        def start(pipeline, setup=""):
            endpoints = {"other": Endpoint("")}
            box = Sandbox(pipeline, postgres.ledger_url, deliver=True, endpoints=endpoints, setup=setup)
            endpoints["other"] = Endpoint(stack.enter_context(box).url)
            box.commit(RECORDS)
            box.commit(RECORDS[1:])
            return box

        yield start


@pytest.mark.all
@pytest.mark.parametrize("existing", [False, True])
def test_release_after_each_of_two_changes(loaded, existing):
    box = loaded(spec(0, existing=existing), OWN * existing)
    for version, change in [(1, "n type int"), (2, "n type bigint, alter fee type numeric(20,3)")]:
        if existing:
            box.query(f"alter table sales alter {change}")
        box.deploy(spec(version, existing=existing))
        box.release(1)
    box.release(2)
    assert rows(box, "sales") == ROWS
    assert_damage_is_found(box, "sales" if existing else STORED)
    box.replay(2)
    for key in "12":
        erase(box._ledger, box.spec, "sales", {"id": key}, *AUDIT)
    assert rows(box, "sales") == ROWS[2:] and faults(box) == []


@pytest.mark.all
@pytest.mark.parametrize("how", [How.ON, How.ANEW])
def test_destination_receives_released_rows(loaded, how):
    box = loaded(spec(0, to=COPY))
    detach(box._ledger, "sales", COPY.address, *AUDIT)
    for version in (1, 2):
        box.deploy(spec(version, to=COPY))
        box.release(1)
    box.query("alter table copied alter n type bigint, alter fee type numeric(20,3)")
    attach(box._ledger, box.spec, COPY.address, how, *AUDIT, box._open)
    assert rows(box, "copied") == ROWS
    assert_damage_is_found(box, "copied")


@pytest.mark.all
def test_undelivered_rows_keep_a_removed_column(loaded):
    box = loaded(spec(0, "id int, fee decimal(4,2)", to=COPY))
    detach(box._ledger, "sales", COPY.address, *AUDIT)
    box.commit(RECORDS[:2])
    box.deploy(spec(2, "id int", to=COPY))
    box.release(3)
    attach(box._ledger, box.spec, COPY.address, How.ON, *AUDIT, box._open)
    assert tuples(box, "select id, fee from copied where _txid = 3 order by id") == [(1, None), (2, Decimal("12.5"))]
    assert faults(box) == []
    box.query(f"update {STORED} set fee = 1 where id = 2 and _txid = 3")
    assert box.verify() == ["sales: transaction 3 does not match the checksum in the ledger"]


@pytest.mark.all
def test_release_without_rows_keeps_the_old_columns(loaded):
    box = loaded(spec(0, "id int", to=COPY))
    box.deploy(spec(0, to=COPY))
    box.release(1)
    assert tuples(box, "select id, n from copied where _txid = 1 order by id") == [(2, None), (4, None)]
    assert faults(box) == []


@pytest.mark.all
def test_retyped_column_of_an_existing_table(loaded):
    box = loaded(spec(0, existing=True), OWN)
    box.query("alter table sales alter n type text")
    columns = "id int, n string"
    sink = Append("sales", columns=columns, existing=True)
    box.deploy(Pipeline(name="sales", source=Topic("sales", value=Json(columns)), sinks=[sink]))
    box.release(1)
    assert tuples(box, "select n from sales where id in (2, 5) and _txid = 1 order by id") == [("-7",), ("never",)]
    assert faults(box) == []


@pytest.mark.all
def test_direct_sink_with_an_added_column(loaded, tmp_path):
    lake = DeltaLake(str(tmp_path))
    box = loaded(spec(0, "id int", into=lake))
    box.deploy(spec(2, into=lake))
    box.release(1)
    stored = DeltaTable(tmp_path).to_pyarrow_table(filters=[("_txid", "=", 1)]).sort_by("id")
    assert stored["n"].to_pylist() == [2**40, None, 70_000, None] and faults(box) == []
    DeltaTable(tmp_path).delete("id = 3")
    record_deletion(box._ledger, box.spec, "sales", {"_txid": "1"}, *AUDIT, box._open)
    assert faults(box) == []
    DeltaTable(tmp_path).update({"n": "8"}, predicate="id = 1")
    assert faults(box) == ["sales: transaction 1 does not match the checksum in the ledger"]
