"""The tables that the ledger registers for a pipeline: the privileges needed on them, and dropping them."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

import sqlalchemy as sa
from psycopg import sql
from psycopg.errors import DependentObjectsStillExist
from sqlalchemy import Connection

from ratchet.errors import IllegalMove
from ratchet.ledger.schema import DELTA_SCHEMA, targets
from ratchet.ledger.work import Relation
from ratchet.sinks import catalog
from ratchet.sinks.totals.value_counts import relation_for
from ratchet.sinks.types import TXID

TablePrivileges = dict[Relation, tuple[str, ...]]
"""A role's privileges, by table."""


def required_privileges(conn: Connection) -> tuple[TablePrivileges, TablePrivileges]:
    """Return the privileges that the pipeline role and the reader role need on the sinks of all pipelines.

    Delta tables are not included, because only the pipeline role may access them.
    """
    pipelines: TablePrivileges = {}
    for row in conn.execute(sa.select(targets.c.schema, targets.c.name, targets.c.fold)).all():
        relation = row.schema, row.name
        if _is_sink_relation(conn, relation, row.fold["shows"]):
            pipelines[relation] = _PIPELINE_PRIVILEGES[row.fold["shows"]]
    return pipelines, dict.fromkeys(pipelines, ("SELECT",))


_PIPELINE_PRIVILEGES = {
    "view": ("SELECT",),
    "table": ("SELECT", "INSERT", "UPDATE", "DELETE"),
    "own": ("SELECT", "INSERT", "DELETE"),
}
"""The pipeline role's privileges on each kind of sink relation."""


def _is_sink_relation(conn: Connection, relation: Relation, shows: str) -> bool:
    """Return whether the relation is still the sink's table or view. A user may have replaced it."""
    if shows not in _PIPELINE_PRIVILEGES:
        return False
    kind = catalog.kind_of(conn, *relation)
    kind_matches = kind == "v" if shows == "view" else kind in catalog.TABLES
    return kind_matches and TXID.name in catalog.columns(conn, relation)


@dataclass(frozen=True)
class DropResult:
    """The qualified names of the dropped relations, and of the user's tables that were kept."""

    dropped: tuple[str, ...]
    left: tuple[str, ...]


def drop(conn: Connection, pipeline: str) -> DropResult:
    """Drop every table and view registered for the pipeline, including those of sinks removed from the spec.

    Tables that the user supplied, or later created under a sink's name, are kept. Raises IllegalMove if another object
    depends on a relation to be dropped.
    """
    rows = conn.execute(sa.select(targets).where(targets.c.pipeline == pipeline).order_by(targets.c.schema, "name"))
    results = [drop_target(conn, row) for row in rows.all()]
    return DropResult(
        tuple(n for each in results for n in each.dropped), tuple(n for each in results for n in each.left)
    )


def row_counts(conn: Connection, pipeline: str) -> dict[str, int]:
    """Count the rows of each table that `drop` would remove, including uncommitted transactions' rows."""
    counts: dict[str, int] = {}
    for row in conn.execute(sa.select(targets).where(targets.c.pipeline == pipeline)).all():
        relation = row.schema, row.name
        tables = [relation] if row.fold["shows"] == "table" and _is_sink_relation(conn, relation, "table") else []
        for schema, name in [*tables, *_internal_tables(conn, relation)]:
            query = sa.select(sa.func.count()).select_from(sa.table(name, schema=schema))
            counts[f"{schema}.{name}"] = conn.execute(query).scalar_one()
    return counts


def drop_target(conn: Connection, row: sa.Row) -> DropResult:
    """Drop the relations of one row of `targets`."""
    if "into" in row.fold:
        return DropResult((), (row.fold["into"],))
    removed: list[str] = []
    kept: list[str] = []
    relation, shows = (row.schema, row.name), row.fold["shows"]
    if shows != "own" and _is_sink_relation(conn, relation, shows):
        _drop(conn, "view" if shows == "view" else "table", relation)
        removed.append(".".join(relation))
    elif catalog.kind_of(conn, *relation):
        kept.append(".".join(relation))
    for table in _internal_tables(conn, relation):
        _drop(conn, "table", table)
        removed.append(".".join(table))
    return DropResult(tuple(removed), tuple(kept))


def _internal_tables(conn: Connection, sink: Relation) -> list[Relation]:
    """Return the tables that a sink has in the delta schema."""
    return [each for each in ((DELTA_SCHEMA, ".".join(sink)), relation_for(sink)) if catalog.kind_of(conn, *each)]


def _drop(conn: Connection, kind: Literal["table", "view"], relation: Relation) -> None:
    try:
        catalog.driver(conn).execute(sql.SQL(f"drop {kind} {{}}").format(sql.Identifier(*relation)))
    except DependentObjectsStillExist as error:
        depends = "; ".join((error.diag.message_detail or str(error)).splitlines())
        raise IllegalMove(
            f"{'.'.join(relation)}: {depends}; nothing was changed. Drop the dependent objects first."
        ) from error
