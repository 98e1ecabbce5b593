"""The CHECK constraints of PostgreSQL tables, evaluated by the ledger's server."""

from __future__ import annotations

from collections.abc import Collection, Generator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Any, ClassVar, LiteralString, Self, cast

import psycopg
import pyarrow as pa
import sqlalchemy as sa
from psycopg import sql
from psycopg.adapt import PyFormat, Transformer
from pydantic import Field
from sqlalchemy.exc import OperationalError

from ratchet.checks.constraints import Constraint, Constraints, Evaluate, EvaluationFailed
from ratchet.ledger.connection import Ledger, driver_of
from ratchet.logs import get_logger

_SERVER_FAILURES = ("08", "25", "40", "53", "55", "57", "58")
"""The SQLSTATE classes that say nothing about a row, such as a lost connection or a cancelled statement."""
_LOCALE = """(
    select concat_ws(' ', encoding, datcollate, datctype, to_jsonb(d) ->> 'datlocprovider',
        to_jsonb(d) ->> 'daticulocale', to_jsonb(d) ->> 'datlocale')
    from pg_database d where datname = current_database()
)"""

# A stored constraint must give the same verdict later and in another database. That excludes user-defined objects,
# functions that are not immutable, and conversions between text and time, which depend on session settings.
_CATALOG = sa.text(f"""
    select c.conname as name, pg_get_expr(c.conbin, c.conrelid) as expression,
        case when c.conbin::text ~ 'inputcollid 100 ' then {_LOCALE} end as locale,
        (
            select json_object_agg(
                a.attname,
                concat_ws(' collate ', format_type(a.atttypid, a.atttypmod), nullif(a.attcollation, 0)::regcollation)
                order by a.attnum
            )
            from pg_attribute a where a.attrelid = c.conrelid and a.attnum = any(c.conkey)
        ) as types
    from pg_constraint c
    where c.conrelid = :table and c.contype = 'c' and 0 < all(c.conkey) and c.conkey is not null
        and coalesce(to_jsonb(c) ->> 'conenforced', 'true')::boolean
        and not exists (
            select from pg_depend d
            where d.classid = 'pg_constraint'::regclass and d.objid = c.oid
                and (d.refclassid, d.refobjid) <> ('pg_class'::regclass, c.conrelid)
        )
        and not exists (
            select from regexp_matches(c.conbin::text, 'funcid ([0-9]+)', 'g') as called (id)
            join pg_proc p on p.oid = called.id[1]::oid and p.provolatile <> 'i'
        )
        and c.conbin::text !~ 'SQLVALUEFUNCTION'
        and not (c.conbin::text ~ 'COERCEVIAIO' and c.conbin::text ~ 'type (1082|1114|1184|1186) ')
    order by c.conname
""")  # noqa: S608


class PostgresConstraint(Constraint, frozen=True):
    """A constraint with the context that its expression has in its table."""

    types: dict[str, str]
    """Each column's type and collation."""
    locale: str | None
    """The locale of the table's database, if the expression compares text in the default collation."""


class PostgresConstraints(Constraints, frozen=True):
    """The constraints of one table. They run in a read-only transaction, and values are parameters."""

    name: ClassVar[str] = "postgres_constraints"
    constraints: tuple[PostgresConstraint, ...]  # pyright: ignore[reportIncompatibleVariableOverride]: it is frozen
    ledger_url: str = Field(default="", exclude=True, repr=False)

    def using(self, ledger_url: str) -> Self:
        return self.model_copy(update={"ledger_url": ledger_url})

    @contextmanager
    def engine(self) -> Generator[Evaluate]:
        if not self.ledger_url:
            get_logger().warning("CHECK constraints are not evaluated without a connection to the ledger.")
            yield lambda constraint, rows: ()
            return
        with Ledger(self.ledger_url, name="ratchet check") as ledger, ledger.snapshot() as conn:
            conn.exec_driver_sql("set local search_path = pg_catalog")
            yield partial(_evaluate, conn, conn.exec_driver_sql(f"select {_LOCALE}").scalar_one())


def constraint_rules(conn: sa.Connection, table: int, names: Collection[str]) -> list[PostgresConstraints]:
    """Return the rule for the constraints that read only the columns `names` of the table with this OID, if any."""
    rows = [row for row in conn.execute(_CATALOG, {"table": table}) if all(name in names for name in row.types)]
    columns = sorted({name for row in rows for name in row.types})
    constraints = tuple(
        PostgresConstraint(columns={name: columns.index(name) for name in row.types}, **row._asdict()) for row in rows
    )
    return [PostgresConstraints(columns=tuple(columns), constraints=constraints)] if constraints else []


def _evaluate(conn: sa.Connection, locale: str, constraint: Constraint, rows: pa.Table) -> Sequence[int]:
    assert isinstance(constraint, PostgresConstraint)
    if constraint.locale not in (None, locale):
        return []
    try:
        return _execute(conn, constraint, rows)
    except EvaluationFailed:
        try:
            _execute(conn, constraint, rows[:0])
        except EvaluationFailed:
            # The table's server has a function or collation that this one lacks.
            get_logger().warning(f"The ledger's server cannot evaluate constraint {constraint.name!r}.")
            return []
        raise


def _execute(conn: sa.Connection, constraint: PostgresConstraint, rows: pa.Table) -> list[int]:
    query = _query(constraint, rows.schema)
    try:
        # A raw cursor leaves the percent signs in the expression alone.
        with conn.begin_nested(), psycopg.RawCursor(driver_of(conn)) as cursor:
            return [index for (index,) in cursor.execute(query, [_texts(cursor, values) for values in rows.columns])]
    except psycopg.Error as error:
        if error.sqlstate is None or error.sqlstate.startswith(_SERVER_FAILURES):
            raise OperationalError(None, None, error) from None
        # The error may quote a value.
        raise EvaluationFailed from None


def _query(constraint: PostgresConstraint, schema: pa.Schema) -> sql.Composed:
    values: list[sql.Composable] = []
    for field in schema:
        value = sql.Identifier(field.name)
        if pa.types.is_date(field.type):
            value = sql.SQL("(date 'epoch' + {}::int)").format(value)
        elif pa.types.is_timestamp(field.type):
            value = sql.SQL("(timestamptz 'epoch' + ({} || ' microseconds')::interval)").format(value)
        values.append(
            sql.SQL("{}::{} as {}").format(value, _sql(constraint.types[field.name]), sql.Identifier(field.name))
        )
    return sql.SQL(
        "select _index - 1 from (select _index, {values}"
        " from unnest({arrays}) with ordinality as texts ({names}, _index)) as candidates where ({expression}) is false"
    ).format(
        values=sql.SQL(", ").join(values),
        arrays=sql.SQL(", ").join(_sql(f"${number + 1}::text[]") for number in range(len(schema))),
        names=sql.SQL(", ").join(map(sql.Identifier, schema.names)),
        expression=_sql(constraint.expression),
    )


def _sql(text: str) -> sql.SQL:
    """Wrap SQL that PostgreSQL's catalog functions have rendered."""
    return sql.SQL(cast(LiteralString, text))


def _texts(cursor: psycopg.RawCursor[Any], values: pa.ChunkedArray) -> list[str | None]:
    """Return values in PostgreSQL's input syntax, but dates and timestamps as numbers, which cover all years."""
    if pa.types.is_list(values.type) or pa.types.is_binary(values.type):
        dumped = Transformer(cursor).dump_sequence(values.to_pylist(), [PyFormat.TEXT] * len(values))
        return [None if text is None else bytes(text).decode(cursor.connection.info.encoding) for text in dumped]
    if pa.types.is_date(values.type) or pa.types.is_timestamp(values.type):
        values = values.cast(pa.int32() if pa.types.is_date(values.type) else pa.int64())
    return values.cast(pa.string()).to_pylist()
