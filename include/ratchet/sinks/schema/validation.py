"""Read-only checks that the sink tables match a spec."""

from __future__ import annotations

from functools import lru_cache
from typing import Any

import sqlalchemy as sa
from sqlalchemy import Connection
from sqlalchemy.exc import ProgrammingError

from ratchet.errors import NotMigrated
from ratchet.ledger import migrations, steps
from ratchet.ledger.work import clause
from ratchet.sinks import catalog
from ratchet.sinks.lookup import all_sinks_of
from ratchet.sinks.port import Sink
from ratchet.sinks.schema import compatibility, merge_rules, renames
from ratchet.sinks.totals.sink import Totals
from ratchet.spec.pipeline import Pipeline


def probe(conn: Connection, spec: Pipeline) -> None:
    """Raise NotMigrated if the sink tables do not match the spec or cannot be read. Fast enough for every run."""
    problem = find_mismatch(conn, spec)
    if problem:
        raise NotMigrated(
            f"{clause(problem)}; no transaction was started. Run `ratchet migrate`, which creates missing objects and "
            "reports any other required changes. If it was already run for a newer spec, deploy that spec. Then "
            "trigger the DAG, or wait for its next run."
        )
    for sink in all_sinks_of(spec):
        for table in _relations(sink):
            try:
                conn.execute(_empty_query(table))
            except ProgrammingError as error:
                problem = str(error.orig).splitlines()[0]
                raise NotMigrated(
                    f"sink {sink.name!r}: {problem}; no transaction was started. Run `ratchet migrate` to grant the "
                    "roles their privileges."
                ) from error


def _relations(sink: Sink) -> tuple[sa.Table, ...]:
    counts = [sink.value_counts.table] if isinstance(sink, Totals) and sink.value_counts else []
    return (*sink.tables, *([sink.target] if sink.is_view else []), *counts)


@lru_cache(maxsize=256)
def _empty_query(table: sa.Table) -> sa.Select[Any]:
    """Select all columns and no rows. Cached because every begin task runs it for every table."""
    return sa.select(*table.columns).limit(0)


def find_mismatch(conn: Connection, spec: Pipeline) -> str | None:
    """Describe the first missing or unregistered object, changed merge rule or wrong column type, or return None."""
    if migrations.is_pending(conn, spec.name):
        return "the upgrade of this pipeline is not complete"
    rules, sinks = merge_rules.of_pipeline(conn, spec), all_sinks_of(spec)
    for sink in [sink for sink in sinks if sink.destinations]:
        unknown = unknown_destinations(conn, spec.name, sink)
        if unknown:
            return f"sink {sink.name!r}: destination {unknown[0]} is not registered in the ledger"
    for sink in sinks:
        pending = renames.find_pending(sink, rules.get(sink.table))
        if pending:
            return f"sink {sink.name!r}: {pending}"
    # Without any rules, the pipeline has never been migrated, which the checks below explain better.
    difference = merge_rules.find_difference(conn, spec) if rules else None
    if difference:
        return difference
    needed = {sink.name: _relations(sink) for sink in sinks}
    existing = catalog.columns_of(conn, [catalog.relation_of(table) for tables in needed.values() for table in tables])
    for sink in sinks:
        for table in needed[sink.name]:
            columns, name = existing.get(catalog.relation_of(table)), ".".join(catalog.relation_of(table))
            if columns is None:
                return f"sink {sink.name!r}: {name} does not exist"
            missing = [column.name for column in table.columns if column.name not in columns]
            if missing:
                return f"sink {sink.name!r}: column {name}.{missing[0]} does not exist"
            # A view has the column types of its table, which is checked separately.
            problem = compatibility.find_mismatch(conn, sink, table, columns) if table in sink.tables else None
            if problem:
                return problem
        if sink.tables and sink.table not in rules:
            return f"sink {sink.name!r}: its table is not registered in the ledger for pipeline {spec.name!r}"
    return None


def unknown_destinations(conn: Connection, pipeline: str, sink: Sink) -> tuple[str, ...]:
    """Return a sink's unregistered destinations. Raises NotMigrated if one belongs to another sink."""
    addresses = [destination.address for destination in sink.destinations]
    known = {row.destination: row.sink for row in steps.destinations_of(conn, pipeline)}
    for address in addresses:
        if known.get(address, sink.name) != sink.name:
            raise NotMigrated(
                f"sink {sink.name!r}: destination {address} already belongs to sink {known[address]!r}. Use a "
                "different destination."
            )
    return tuple(address for address in addresses if address not in known)
