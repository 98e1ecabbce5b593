"""Widening an integer to a decimal, a float to a double, and the elements of an array."""

from contextlib import ExitStack
from decimal import Decimal

import pytest

from ratchet import Accumulate, Append, Debezium, First, Json, Pipeline, Table, Topic, Upsert
from ratchet.errors import NotMigrated
from ratchet.operate.delivery.destinations import How, attach, detach
from ratchet.operate.verification.destinations import tally
from ratchet.sinks.encoding import fingerprints
from ratchet.sinks.schema.merge_rules import find_difference
from ratchet.testing import Endpoint, Record, Sandbox

pytestmark = pytest.mark.slow

NARROW = {"n": "int", "f": "float", "a": "array<int>", "fs": "array<float>", "ds": "array<decimal(4,1)>"}
WIDE = {"n": "decimal(38,2)", "f": "double", "a": "array<bigint>", "fs": "array<double>", "ds": "array<decimal(9,3)>"}
OLD = [
    Record({"n": -(2**31), "f": 0.1, "a": [1, None], "fs": [0.1, 0, 3.4028234e38, 1.5e-45], "ds": [1.5]}, key=1),
    Record({"n": None, "a": []}, key=2),
]
LARGE = Record({"n": 0.25, "f": 1e300, "a": [2**40], "fs": [1234567.89], "ds": [0.125]}, key=3)


def pipeline(types, key="id int not null", *, copied=False):
    columns, total = ", ".join(map(" ".join, types.items())), f"n {types['n']}"
    to = {name: [Table(f"copy.{name}", database="other")] if copied else [] for name in ("events", "latest")}
    sinks = [
        Append("events", columns=f"{key}, {columns}", to=to["events"]),
        Upsert("latest", key=key, columns=columns, to=to["latest"]),
        First("earliest", key=key, columns=columns),
        Accumulate("sums", of="records", sum=total, min=total),
        Accumulate("totals", of="latest", sum=total, count="rows"),
    ]
    return Pipeline(name="p", source=Topic("p", key=key, value=Json(columns)), sinks=sinks)


@pytest.fixture
def sandbox(postgres):
    with ExitStack() as stack:
        yield lambda spec, **options: stack.enter_context(Sandbox(spec, postgres.ledger_url, **options))


def contents(box):
    return [box.query(f"select * from {sink.name} t order by t") for sink in box.spec.sinks]  # noqa: S608


@pytest.mark.all
def test_replayed_sinks_equal_those_that_were_always_wide(sandbox):
    wide = pipeline(WIDE, key := "id decimal(20,0) not null")
    box, reference = sandbox(pipeline(NARROW)), sandbox(wide)
    for each in (box, reference):
        each.commit(OLD)
        each.commit([*OLD, LARGE])
    box.deploy(wide)
    assert box.query("select f from latest where id = 1") == [{"f": 0.10000000149011612}] and box.verify() == []
    with box._ledger.begin() as conn:
        for name, kind in NARROW.items():
            assert f"{name} was widened" in find_difference(conn, pipeline(WIDE | {name: kind}, key))
    box.release(2)
    assert box.query("select n_sum from totals") == [{"n_sum": Decimal("-2147483647.75")}] and box.verify() == []
    for txid in (1, 2):
        box.replay(txid)
    assert contents(box) == contents(reference) and box.verify() == []


@pytest.mark.all
def test_verify_finds_values_that_the_old_type_cannot_hold(sandbox):
    box = sandbox(pipeline(NARROW))
    damage = ["n = n + 0.01", "n = 1e30", "f = 0.1", "f = 1e300", "a[2] = 1e12", "fs[2] = 1e-300", "ds[1] = 1.501"]
    for _ in range(len(damage) + 1):
        box.commit(OLD)
    box.deploy(pipeline(WIDE))
    expected = set()
    for txid, change in enumerate(damage, 1):
        for sink in ("events", "latest"):
            box.query(f'update ratchet_delta."public.{sink}" set {change} where _txid = {txid} and id = 1')  # noqa: S608
        expected.add(f"events: transaction {txid} does not match the checksum in the ledger")
        expected.add(f"latest: the delta of transaction {txid} is not the one that was committed")
    assert set(box.verify()) == expected


@pytest.mark.all
def test_fingerprints_of_earlier_releases_are_unchanged(sandbox):
    box = sandbox(pipeline(NARROW))
    box.commit(OLD)
    written = box.spec.sinks[1].written

    def read():
        with box._ledger.begin() as conn:
            return [conn.scalar(fingerprints.fingerprint(box.spec.sinks[1].delta, written, v).element) for v in (1, 2)]

    before = read()
    box.deploy(pipeline(WIDE))
    assert read() == before


@pytest.mark.all
def test_destinations_get_the_commits_from_before_the_migration(sandbox):
    endpoints = {"other": Endpoint("")}
    box = sandbox(pipeline(NARROW, copied=True), deliver=True, endpoints=endpoints)
    endpoints["other"] = Endpoint(box.url)
    box.commit(OLD)
    for name in ("events", "latest"):
        detach(box._ledger, "p", f"other:copy.{name}", "a test", "me")
    box.commit([OLD[0], LARGE])
    box.deploy(pipeline(WIDE, copied=True))
    for name in ("events", "latest"):
        box.query(
            f"alter table copy.{name} alter n type numeric(38,2), alter f type float8, alter a type bigint[], "
            "alter fs type float8[], alter ds type numeric(9,3)[]"
        )
        attach(box._ledger, box.spec, f"other:copy.{name}", How.ON, "a test", "me", box._open)
    box.release(2)
    checks = tally(box._ledger, box.spec, box._open, contents=True)
    assert sorted((check.checked, check.faults, check.unchecked) for check in checks) == [(3, (), ()), (4, (), ())]


@pytest.mark.all
@pytest.mark.parametrize("has_schema", [True, False])
def test_change_events_with_the_old_types_are_replayed(sandbox, has_schema):
    def mirror(types):
        columns = ", ".join(f"{name} {types[name]}" for name in "nfa")
        source = Topic("p", key="id int", value=Debezium(columns))
        return Pipeline(name="p", source=source, sinks=[Upsert("latest", key="id int", columns=columns)])

    array = {"field": "a", "type": "array", "items": {"type": "int32"}}
    fields = [{"field": "n", "type": "int32"}, {"field": "f", "type": "float"}, array]
    schema = {"type": "struct", "fields": [{"field": "after", "type": "struct", "fields": fields}]}
    event = {"op": "c", "after": {"n": 1250, "f": 0.5, "a": [7]}}
    box = sandbox(mirror(NARROW))
    box.commit([Record({"schema": schema, "payload": event} if has_schema else event, key=1)])
    box.deploy(mirror(WIDE))
    box.replay(1)
    assert box.query("select n, f, a from latest") == [event["after"]] and box.verify() == []


@pytest.mark.all
def test_compared_columns_keep_their_meaning(sandbox):
    def ordered(key, order):
        sink = Upsert("latest", key=f"n {key}", columns=f"f {order}", order="f")
        return Pipeline(name="p", source=Topic("p", value=Json(f"n {key}, f {order}")), sinks=[sink])

    box = sandbox(ordered("int", "float"))
    box.commit([{"n": 1, "f": 0.1}])
    with pytest.raises(NotMigrated, match="another key in Kafka"):
        box.deploy(ordered("decimal(38,2)", "float"))
    with pytest.raises(NotMigrated, match="rows are compared by it"):
        box.deploy(ordered("int", "double"))
