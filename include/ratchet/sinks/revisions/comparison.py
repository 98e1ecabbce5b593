"""Compares a transaction's committed rows in a sink with those that a replay would write."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any

import psycopg
import sqlalchemy as sa
from psycopg import sql
from sqlalchemy import Connection, Table, and_, func, insert, literal, select, union_all

from ratchet.errors import LedgerUnreachable, Refused
from ratchet.ledger.connection import driver_of
from ratchet.ledger.work import counted
from ratchet.sinks import catalog, delta
from ratchet.sinks.append_only import Kept
from ratchet.sinks.change_table import ChangeTable
from ratchet.sinks.encoding.binary import COPY_BEGINS, COPY_ENDS
from ratchet.sinks.keys import temporary
from ratchet.sinks.lookup import date_column
from ratchet.sinks.planning import Query
from ratchet.sinks.port import Sink, Voted
from ratchet.sinks.revisions.impact import as_text
from ratchet.sinks.types import sql_column
from ratchet.sinks.writer import refusals_told
from ratchet.spec.pipeline import Pipeline
from ratchet.spec.types import Array, String
from ratchet.values.unchanged import is_marker
from ratchet.values.withheld import WITHHELD

EXAMPLES = 5
"""The number of differing rows to show per sink and transaction."""
_TXID_SETTING = "ratchet.candidate_txid"
_CONTEXT_LENGTH = 60
_UNCHANGED = "(unchanged)"


@dataclass(frozen=True)
class Example:
    """A differing row: its identifying columns, and (before, after) for each changed column.

    An added row has no before values, and a removed row has no after values.
    """

    what: str
    named: dict[str, object]
    columns: dict[str, tuple[object, object]]
    context: dict[str, str] = field(default_factory=dict[str, str])
    """The row's first column and its date column, by which a person can recognize it."""

    @property
    def withheld(self) -> Example:
        """A copy that keeps the position and column names but redacts the values."""
        identity = {name: value if name.startswith("_") else WITHHELD for name, value in self.named.items()}
        return Example(self.what, identity, dict.fromkeys(self.columns, (WITHHELD, WITHHELD)))

    def __str__(self) -> str:
        position = ", ".join(f"{name.removeprefix('_')} {value}" for name, value in self.named.items())
        details = ", ".join(f"{name} {before} → {after}" for name, (before, after) in self.columns.items())
        context = ", ".join(f"{name} {value}" for name, value in self.context.items())
        text = f"{self.what}: {position}" + (f": {details}" if details and self.what == "changed" else "")
        return f"{text} ({context})" if context else text


@dataclass(frozen=True)
class SinkDifference:
    """A transaction's row or key counts in one sink, as committed and with the current code, and sample differences."""

    sink: str
    counts: str
    """The unit of the counts: `rows` or `keys`."""
    before: int
    after: int
    added: int
    removed: int
    changed: int
    examples: tuple[Example, ...]
    cleared: dict[str, int] = field(default_factory=dict[str, int])
    """The number of values in each column that the sink no longer declares. `changed` does not count them."""
    is_share: bool = False
    """Whether the values are one transaction's share of totals, which readers never see."""

    @property
    def is_same(self) -> bool:
        return not (self.added or self.removed or self.changed or self.cleared)

    def __str__(self) -> str:
        before = counted(self.before, self.counts.removesuffix("s"))
        if self.is_same:
            return f"{self.sink}: {before}, unchanged"
        details = f"{self.added:,} added, {self.removed:,} removed, {self.changed:,} changed"
        for name, rows in self.cleared.items():
            details += f", {rows:,} would lose the value of the removed column {name}"
        return f"{self.sink}: {details}; {before} before, {self.after:,} after"


def create_candidate_table(conn: Connection, sink: Sink) -> Table:
    """Create a temporary table like the sink's delta table, with defaults for the columns a writer adds."""
    defaults = {
        "_txid": f"current_setting('{_TXID_SETTING}')::bigint",
        "_writer": "0",
        "_source": "0",
        "_pipeline": "''",
    }
    columns = [sql_column(c) for c in sink.stored]
    for column in columns:
        if column.name in {c.name for c in sink.added}:
            column.server_default = sa.DefaultClause(sa.text(defaults[column.name]))
    name = delta.index_name("tried", ".".join(sink.table))
    table = Table(name, sa.MetaData(), *columns, prefixes=["TEMPORARY"], postgresql_on_commit="DROP")
    table.create(conn)
    return table


def copy(conn: Connection, into: Table, sink: Sink, txid: int, parts: Iterable[bytes]) -> None:
    """Load rows of the written columns, given in binary COPY format without the header and trailer."""
    conn.execute(select(func.set_config(_TXID_SETTING, str(txid), True)))
    columns = sql.SQL(", ").join(sql.Identifier(c.name) for c in sink.written)
    statement = sql.SQL("copy {} ({}) from stdin (format binary)").format(sql.Identifier(into.name), columns)
    # A lost connection must not be reported as a fault of the transform.
    with refusals_told("dry run", sink.name), _translate_connection_errors(), driver_of(conn).cursor() as cursor:
        with cursor.copy(statement) as copy:
            copy.write(COPY_BEGINS)
            for part in parts:
                copy.write(part)
            copy.write(COPY_ENDS)


@contextmanager
def _translate_connection_errors() -> Iterator[None]:
    try:
        yield
    except (psycopg.OperationalError, psycopg.InterfaceError) as error:
        if error.sqlstate is not None and not isinstance(error, psycopg.errors.AdminShutdown):
            raise
        raise LedgerUnreachable(f"dry run: the ledger did not respond: {str(error).strip()}") from error


def compare(conn: Connection, spec: Pipeline, sink: Sink, candidate: Table, txid: int) -> SinkDifference:
    """Compare a transaction's rows in the sink with those in `candidate`.

    Raises Refused if the candidate rows repeat a position, because their vote would be rejected.
    """
    names = list(sink.identity)
    _check_repeated(conn, sink, candidate)
    old = with_c_collation(sink, sink.one_each(sink.rows_of(spec.name, txid).subquery("kept")))
    new = with_c_collation(sink, sink.one_each(select(candidate).subquery("tried")))
    # EXCEPT treats nulls as equal and can use a hash table.
    old_only, new_only = (
        temporary(conn, delta.index_name(side, candidate.name), _nullable(sink)) for side in ("gone", "fresh")
    )
    for into, one, other in ((old_only, old, new), (new_only, new, old)):
        conn.execute(insert(into).from_select([c.name for c in sink.written], one.except_(other)))
    sides = union_all(
        select(*(old_only.c[n] for n in names), literal(True).label("was")),
        select(*(new_only.c[n] for n in names), literal(False).label("was")),
    ).subquery("sides")
    identity = [sides.c[n] for n in names]
    presence = select(
        *identity, func.bool_or(sides.c.was).label("was"), func.bool_or(~sides.c.was).label("is")
    ).group_by(*identity)
    presence = presence.subquery("each")
    in_old, in_new = presence.c["was"], presence.c["is"]
    counted = select(
        func.count().filter(and_(in_new, ~in_old)),
        func.count().filter(and_(in_old, ~in_new)),
        func.count().filter(and_(in_old, in_new)),
    ).select_from(presence)
    added, removed, changed = conn.execute(counted).one()
    before, after = (
        conn.execute(select(func.count()).select_from(rows.subquery())).scalar_one() for rows in (old, new)
    )
    samples = conn.execute(select(presence).order_by(*(presence.c[n] for n in names)).limit(EXAMPLES)).mappings().all()
    examples = tuple(_example(conn, spec, sink, old_only, new_only, {n: row[n] for n in names}) for row in samples)
    counts = "keys" if sink.key_names else "rows"
    return SinkDifference(
        sink.name, counts, before, after, added, removed, changed, examples, is_share=not sink.has_positions
    )


def appended_versions(
    pipeline: str, sink: Sink, candidate: Table, txid: int, cleared: Iterable[str]
) -> tuple[Query, Query]:
    """Select a transaction's rows before and after a replay. Rows with a value in a `cleared` column differ."""
    loses_value = sa.or_(sa.false(), *(sa.column(name).is_not(None) for name in cleared))
    before = sink.rows_of(pipeline, txid).add_columns(loses_value.label("_loses_value"))
    after = sink.one_each(candidate).add_columns(sa.false().label("_loses_value"))
    return with_c_collation(sink, before), with_c_collation(sink, after)


def cleared_values(
    conn: Connection, pipeline: str, sink: Sink, committed: Voted | None, *conditions: sa.ColumnElement[bool]
) -> dict[str, int]:
    """Count a transaction's values in removed columns, which a replay does not write again."""
    if committed is None or not isinstance(sink, Kept):
        return {}
    relation = catalog.relation_of(sink.rows_table)
    removed = {c.name for c in committed.all_columns} - {c.name for c in sink.declared}
    if not (names := sorted(removed & catalog.columns_of(conn, [relation])[relation].keys())):
        return {}
    query = sink.rows_of(pipeline, committed.txid).with_only_columns(*(func.count(sa.column(name)) for name in names))
    return {
        name: count for name, count in zip(names, conn.execute(query.where(*conditions)).one(), strict=True) if count
    }


def _check_repeated(conn: Connection, sink: Sink, candidate: Table) -> None:
    if sink.key_names:
        return
    positions = select(*(candidate.c[name] for name in sink.identity)).distinct().subquery("places")
    rows, distinct = (select(func.count()).select_from(table).scalar_subquery() for table in (candidate, positions))
    repeated = conn.execute(select(rows - distinct)).scalar_one()
    if repeated:
        raise Refused(
            f"{sink.name}: {counted(repeated, 'row has', 'rows have')} a duplicate ({', '.join(sink.identity)}); a "
            "transform that returns several rows per record must number them in _n, and a join must not duplicate "
            "records"
        )


def with_c_collation(sink: Sink, rows: sa.Select[Any]) -> sa.Select[Any]:
    """Select the rows with text compared bytewise, as in Arrow. A user's table may have another collation."""
    subquery = rows.subquery()
    texts = {c.name for c in sink.written if isinstance(c.type, String) or c.type == Array(String())}
    return select(*(_collated(c).label(c.name) if c.name in texts else c for c in subquery.c))


def _collated(column: sa.ColumnElement[Any]) -> sa.ColumnElement[Any]:
    # PostgreSQL can collate text arrays, but SQLAlchemy does not allow it.
    return sa.type_coerce(sa.collate(sa.type_coerce(column, sa.Text()), "C"), column.type)


def _nullable(sink: Sink) -> list[sa.Column[Any]]:
    return [sa.Column(c.name, sql_column(c).type) for c in sink.written]


def _example(
    conn: Connection, spec: Pipeline, sink: Sink, old_only: Table, new_only: Table, identity: dict[str, object]
) -> Example:
    before, after = (_row(conn, sink, side, identity) for side in (old_only, new_only))
    change = "changed" if before and after else "removed" if before else "added"
    differences = {
        c.name: ((before or {}).get(c.name), (after or {}).get(c.name))
        for c in sink.written
        if c.name not in identity and not _are_equal((before or {}).get(c.name), (after or {}).get(c.name))
    }
    row, dated = before or after or {}, date_column(spec, sink)
    names = [] if sink.kind == "dead_letters" else [sink.declared[0].name, *([dated.name] if dated else [])]
    shown = {*identity, *(differences if change == "changed" else ())}
    texts = {name: as_text(row.get(name), spec.timezone) for name in names if name not in shown}
    context = {name: text for name, text in texts.items() if text and len(text) <= _CONTEXT_LENGTH}
    return Example(change, identity, differences, context)


def _row(conn: Connection, sink: Sink, table: Table, identity: dict[str, object]) -> dict[str, object] | None:
    same = [table.c[n].is_not_distinct_from(sa.cast(value, table.c[n].type)) for n, value in identity.items()]
    row = conn.execute(select(table).where(*same)).mappings().one_or_none()
    if row is None:
        return None
    marked = (c.name for c in sink.declared if isinstance(sink, ChangeTable) and is_marker(row[c.name], c.type))
    return {**row, **dict.fromkeys(marked, _UNCHANGED)}


def _are_equal(one: object, other: object) -> bool:
    """Compare two values, treating NaNs as equal like PostgreSQL."""
    return one == other or (one != one and other != other)
