"""The proof: every sink of the demo, row by row, against what pandas makes of the same CSV files."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass

import pandas as pd
from sqlalchemy import Connection, TableClause, select, sql

from ratchet.dev.demo.content import Content
from ratchet.ledger.connection import Ledger
from ratchet.ledger.schema import dead_letters, ranges, transactions
from ratchet.ledger.states import State
from ratchet.sinks.lookup import sink_of
from ratchet.spec.pipeline import Pipeline

Rows = Iterable[tuple]


@dataclass(frozen=True)
class Check:
    """One comparison of multisets: how many rows each side has, and up to three rows that differ."""

    name: str
    found: int
    expected: int
    differences: tuple[str, ...]

    @property
    def equal(self) -> bool:
        """Whether the two are the same multiset."""
        return not self.differences


def prove(
    ledger: Ledger,
    flights: tuple[Pipeline, Content],
    planes: tuple[Pipeline, Content],
    corrected: pd.Series | None = None,
) -> list[Check]:
    """Compare every sink, the dead letters and the txids of all rows, in one snapshot of the database.

    `corrected` is true for the flights whose delay must follow the corrected rule.
    """
    with ledger.snapshot() as conn:
        spec, content = flights
        good = content.records[content.records["kind"] == "ordinary"]
        bad = content.records[content.records["kind"] != "ordinary"]
        checks = [
            _same("flights: (partition, offset)", _positions(conn, spec), _expected(good, "_partition", "_offset")),
            _same("flights: all columns", _read(conn, spec, "flights", *FLIGHTS), _expected(good, *FLIGHTS)),
            _same(
                "delay_by_carrier_month: per key",
                _read(conn, spec, "delay_by_carrier_month", *DELAYS),
                _delays(_departures(content, corrected)),
            ),
            _same(
                "last_flight: per key",
                _read(conn, spec, "last_flight", *LAST),
                _expected(_last(good), *LAST),
            ),
            _same(
                "dead_letters: original bytes",
                _dead_letters(conn, spec),
                _expected(bad, "_partition", "_offset", "key", "fixed"),
            ),
        ]
        spec, content = planes
        register = ("tailnum", *content.fields)
        checks += [
            _same(
                "aircraft: per key",
                _read(conn, spec, "aircraft", *register),
                _expected(_register(content.records), *register),
            ),
            _same("aircraft: dead letters", _dead_letters(conn, spec), []),
        ]
        checks.append(_same("flights: rows outside the range of their txid", _strays(conn, flights[0]), []))
    return checks


PLACE = ("_partition", "_offset")
FLIGHTS = (
    *PLACE,
    "scheduled",
    "carrier",
    "flight",
    "tailnum",
    "origin",
    "dest",
    "dep_delay",
    "arr_delay",
    "air_time",
    "distance",
)
DELAYS = ("carrier", "month", "delay_sum", "delay_min", "delay_max", "departures")
LAST = ("tailnum", "scheduled", "carrier", "flight", "origin", "dest", *PLACE)


def prove_transaction(ledger: Ledger, spec: Pipeline, txid: int, records: pd.DataFrame) -> Check:
    """Compare the flights of the killed task's transaction with the records that were planned into it."""
    table = visible_rows(spec, "flights")
    with ledger.snapshot() as conn:
        rows = conn.execute(select(*(table.c[c] for c in FLIGHTS)).where(table.c._txid == txid))
        expected = _expected(records[records["kind"] == "ordinary"], *FLIGHTS)
        return _same(f"flights: transaction {txid}, whose task was killed", map(tuple, rows), expected)


def monthly_delays(flights: Content, corrected: pd.Series) -> dict[int, int]:
    """Return pandas' total minutes of delay for each month."""
    totals = _departures(flights, corrected).groupby("month")["dep_delay"].sum()
    return dict(zip(totals.index.tolist(), totals.tolist(), strict=True))


def _departures(flights: Content, corrected: pd.Series | None) -> pd.DataFrame:
    records, delay = flights.records, flights.records["dep_delay"]
    if corrected is not None:
        records = records.assign(dep_delay=delay.mask(corrected, delay.clip(lower=0)))
    return records[(records["kind"] == "ordinary") & delay.notna()]


def _delays(departed: pd.DataFrame) -> Rows:
    by_key = departed.groupby(["carrier", "month"])["dep_delay"].agg(["sum", "min", "max", "count"])
    return _expected(by_key.reset_index(), "carrier", "month", "sum", "min", "max", "count")


def _last(good: pd.DataFrame) -> pd.DataFrame:
    """Each aircraft's row with the greatest scheduled departure; of equal ones that with the greatest offset."""
    known = good[good["tailnum"].notna()]
    return known.sort_values(["scheduled", "_offset"]).groupby("tailnum").tail(1)


def _register(records: pd.DataFrame) -> pd.DataFrame:
    """Each tail number's last entry, unless it is a tombstone."""
    last = records.groupby("tailnum").tail(1)
    return last[last["kind"] != "tombstone"]


def _expected(frame: pd.DataFrame, *columns: str) -> Rows:
    plain = frame[list(columns)].astype(object)
    for column in plain.columns.intersection(["scheduled"]):
        # The same instants as Python's own datetimes, which hash many times faster.
        plain[column] = pd.Series(pd.DatetimeIndex(frame[column]).to_pydatetime(), plain.index, dtype=object)
    plain = plain.where(plain.notna(), None)  # pyright: ignore[reportArgumentType]: stubs lack None
    return plain.itertuples(index=False, name=None)


def visible_rows(spec: Pipeline, name: str) -> TableClause:
    """Return the table or view that users query, which has neither uncommitted nor replaced rows."""
    sink = sink_of(spec, name)
    schema, relation = sink.table
    return sql.table(relation, *(sql.column(c.name, c.type) for c in sink.tables[0].c), schema=schema)


def _read(conn: Connection, spec: Pipeline, sink: str, *columns: str) -> Rows:
    table = visible_rows(spec, sink)
    return map(tuple, conn.execute(select(*(table.c[c] for c in columns))))


def _positions(conn: Connection, spec: Pipeline) -> Rows:
    return _read(conn, spec, "flights", *PLACE)


def _dead_letters(conn: Connection, spec: Pipeline) -> Rows:
    d = dead_letters.c
    query = select(d.partition, d.offset, d.key, d.value).where(d.pipeline == spec.name, d.error != "")
    return map(tuple, conn.execute(query))


def _strays(conn: Connection, spec: Pipeline) -> Rows:
    """Rows whose txid is not committed, or whose offset is not in that transaction's range."""
    table = visible_rows(spec, "flights")
    home = (
        select(ranges)
        .join(
            transactions,
            (transactions.c.pipeline == ranges.c.pipeline)
            & (transactions.c.txid == ranges.c.txid)
            & (transactions.c.state == State.COMMITTED),
        )
        .where(ranges.c.pipeline == spec.name)
        .subquery()
    )
    at_home = (
        (table.c._txid == home.c.txid)
        & (table.c._partition == home.c.partition)
        & table.c._offset.between(home.c.from_offset, home.c.until_offset - 1)
    )
    query = select(table.c._txid, table.c._partition, table.c._offset).where(
        ~select(1).select_from(home).where(at_home).exists()
    )
    return map(tuple, conn.execute(query))


def _same(name: str, found: Rows, expected: Rows) -> Check:
    have, want = Counter(found), Counter(expected)
    differences: list[str] = []
    if dict(have) != dict(want):
        differences = [f"missing {row}" for row in want - have] + [f"surplus {row}" for row in have - want]
    return Check(name, have.total(), want.total(), tuple(differences[:3]))
