"""Large deltas, in which keys above those of the table get a plain INSERT and the others are merged."""

from __future__ import annotations

from collections.abc import Sequence

import pytest
import sqlalchemy as sa

from ratchet import Accumulate, Json, Pipeline, Topic, Upsert
from ratchet.ledger.connection import Ledger
from ratchet.operate.verify import verify
from ratchet.protocol.commit import Committed, commit
from ratchet.sinks import new_keys

from ..staging import Log, do, start

SPEC = Pipeline(
    name="line",
    source=Topic("t", key="k string", value=Json("a bigint")),
    transform="tests.ledger.staging:rows_of",
    sinks=[
        Upsert("last", key="k string", columns="a bigint"),
        Upsert("newest", key="k string", columns="a bigint", order="a"),
        Accumulate("totals", key="k string", sum="a bigint"),
    ],
    max_records=20,
    slice_records=20,
)
Record = tuple[str | None, int]
Key = tuple[int | None, ...]


@pytest.fixture
def migrated() -> tuple[list[Pipeline], str]:
    return [SPEC], ""


@pytest.fixture(autouse=True)
def every_delta_is_large(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(new_keys, "MIN_ROWS", 1)


@pytest.fixture
def log() -> Log:
    return Log(stable={0: 0, 1: 0})


def load(ledger: Ledger, log: Log, records: Sequence[Record], deleted: Sequence[str] = ()) -> None:
    """Commit one transaction with these records. Those with a key in `deleted` are deletions in the Upserts."""
    first = log.stable[0]
    log.stable = {0: first + len(records), 1: 0}

    def rows(_partition: int, offset: int) -> dict[str, list[dict[str, object]]]:
        key, value = records[offset - first]
        row: dict[str, object] = {"k": key, "a": value, "_deleted": key in deleted}
        return {"last": [row], "newest": [row], "totals": [{"k": key, "a_sum": value}]}

    begun = start(ledger, SPEC, log, f"from-{first}")
    do(ledger, SPEC, begun, rows)
    assert isinstance(commit(ledger, SPEC, begun.claim), Committed)


def query(ledger: Ledger, statement: str) -> list[tuple[object, ...]]:
    with ledger.begin() as conn:
        result = conn.exec_driver_sql(statement)
        return list(map(tuple, result)) if result.returns_rows else []


@pytest.mark.invariant("I3")
def test_new_and_known_keys_merge_in_one_attempt(ledger: Ledger, log: Log) -> None:
    statements: list[str] = []
    sa.event.listen(ledger.engine, "before_cursor_execute", lambda _conn, _cursor, sql, *_: statements.append(sql))

    load(ledger, log, [("b", 1), ("d", 5), ("d", 4), (None, 1), ("y", 9)], deleted=["y"])
    # "y" is above every key in the Upserts, but was deleted with a greater order.
    load(ledger, log, [("a", 2), ("b", 2), ("d", 2), (None, 2), ("x", 3), ("x", 2), ("y", 2), ("z", 2)], ["b", "z"])

    assert sum("inserted AS" in sql for sql in statements) == 2 * len(SPEC.sinks)
    assert not any(sql.startswith("ROLLBACK TO") for sql in statements)
    assert dict(query(ledger, "select k, a from last")) == {"a": 2, "d": 2, None: 2, "x": 2, "y": 2}
    assert dict(query(ledger, "select k, a from newest")) == {"a": 2, "d": 5, None: 2, "x": 3}
    totals = {"a": 2, "b": 3, "d": 11, None: 3, "x": 5, "y": 11, "z": 2}
    assert dict(query(ledger, "select k, a_sum from totals")) == totals
    assert [fault for check in verify(ledger, SPEC) for fault in check.faults] == []


def test_trigger_may_map_a_new_key_to_a_known_one(ledger: Ledger, log: Log) -> None:
    query(
        ledger,
        "create function capitalize() returns trigger language plpgsql as "
        "$$ begin new.k = upper(new.k); return new; end $$; "
        "create trigger capitalize before insert on totals for each row execute function capitalize()",
    )
    load(ledger, log, [("a", 1)])
    load(ledger, log, [("a", 2), ("b", 4)])
    assert dict(query(ledger, "select k, a_sum from totals")) == {"A": 3, "B": 4}
    assert dict(query(ledger, "select k, a from last")) == {"a": 2, "b": 4}


def test_statement_trigger_fires_once_for_all_rows(ledger: Ledger, log: Log) -> None:
    load(ledger, log, [("m", 1)])
    query(
        ledger,
        "create table audit (keys text[]); create function audit() returns trigger language plpgsql as "
        "$$ begin insert into audit select array_agg(k order by k) from added; return null; end $$; "
        "create trigger audit after insert on totals referencing new table as added execute function audit()",
    )
    load(ledger, log, [("a", 1), ("m", 1), ("z", 1)])
    assert query(ledger, "select keys from audit") == [(["a", "z"],)]


def test_greatest_key_lookup_needs_an_index(ledger: Ledger) -> None:
    query(ledger, "create table pairs (a int, b int, c int, unique (a, b), primary key (b, c))")
    table = sa.Table("pairs", sa.MetaData(), schema="public")
    with ledger.begin() as conn:
        usable = [keys for keys in ("ab", "ba", "bc", "cb") if new_keys.has_ordered_index(conn, table, list(keys))]
    assert usable == ["ab", "bc"]


def test_only_provably_new_keys_are_inserted(ledger: Ledger) -> None:
    keys: set[Key] = {(a, b) for a in (1, 2, 3, None) for b in (1, 2, 3, None)}
    cases: list[tuple[list[Key], set[Key]]] = [
        ([], {key for key in keys if key[0] is not None}),
        ([(None, 1)], {key for key in keys if key[0] is not None}),
        ([(1, 3), (2, 2), (None, 1)], {(2, 3)} | {key for key in keys if key[0] == 3}),
        ([(2, 1), (2, None)], {key for key in keys if key[0] == 3}),
    ]
    table, delta = (
        sa.Table(name, sa.MetaData(), *(sa.Column(column, sa.Integer) for column in ("a", "b", "_txid")))
        for name in ("state", "delta")
    )
    merged = sa.select(delta).cte("merged")
    remaining, inserted = new_keys.split(merged, sa.select(merged), table, ["a", "b"])
    for existing, expected in cases:
        with ledger.begin(dry_run=True) as conn:
            table.create(conn)
            delta.create(conn)
            conn.execute(delta.insert().values([(*key, 2) for key in keys]))
            for key in existing:
                conn.execute(table.insert().values((*key, 1)))
            left = conn.execute(sa.select(remaining.c.a, remaining.c.b).add_cte(inserted)).all()
            added = conn.execute(sa.select(table.c.a, table.c.b).where(table.c._txid == 2)).all()
        assert (set(map(tuple, added)), set(map(tuple, left))) == (expected, keys - expected), existing
