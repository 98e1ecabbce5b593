"""Refuses an aggregate that would cover fewer transactions than the other columns of its rows."""

from __future__ import annotations

from collections.abc import Iterator

from sqlalchemy import Connection

from ratchet.sinks import catalog
from ratchet.sinks.accumulate import Accumulate
from ratchet.sinks.schema import merge_rules
from ratchet.spec.pipeline import Pipeline
from ratchet.spec.quoting import command_for


def problems(conn: Connection, spec: Pipeline, *, accept_partial: bool) -> Iterator[str]:
    """Yield a message for each sink that has rows and gains aggregates. Totals of another sink are recomputed."""
    sinks = [sink for sink in spec.sinks if isinstance(sink, Accumulate) and not sink.derived_from]
    rules = merge_rules.of_pipeline(conn, spec) if sinks else {}
    for sink in sinks:
        if (stored := rules.get(sink.table, {}).get("measures")) is None:
            continue
        old_names = dict(pair for new, old in sink.renamed for pair in sink.stored_as(new, old).items())
        added = [name for name in sink.measures if name not in stored and old_names.get(name) not in stored]
        # An average would divide the sum of all transactions by the count of the later ones.
        averages = [name for name in sink.names_of("avg") if name in added]
        is_wrong = any(f"{name.removesuffix('avg')}sum" not in added for name in averages)
        if not (is_wrong or (added and not accept_partial)):
            continue
        # The migration rebuilds a dropped table from its deltas.
        if not catalog.has_rows(conn, sink.table if catalog.kind_of(conn, *sink.table) else sink.home):
            continue
        alternative = (
            " If earlier records have no such values, or nobody reads the column before that replay, run "
            f"`ratchet migrate {spec.name} --accept-partial` instead."
        )
        yield (
            f"sink {sink.name!r}: {', '.join(added)} would cover only later transactions, unlike the rest of each "
            "row. Restore this sink, declare the new aggregates in an Accumulate with another name, migrate, and fill "
            f"it with `{command_for('replay', spec.name, '--stale')}`.{'' if is_wrong else alternative}"
        )
