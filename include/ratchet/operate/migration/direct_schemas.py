"""Lets `migrate` refuse the schema changes that a direct sink's table would refuse in the next run.

The table decides if it can be read, because its owner may have changed a type there. Otherwise the columns are compared
with those that the ledger has recorded for the sink's commits.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from typing import cast

from sqlalchemy import Connection, func, select

from ratchet.destinations.direct import Publisher
from ratchet.destinations.port import Destination, Owner, Reach
from ratchet.errors import DestinationRefused, RatchetError, SettingsError
from ratchet.ledger.schema import transactions
from ratchet.protocol.delivery.deliver import Open
from ratchet.sinks.lookup import sinks_of
from ratchet.sinks.port import Sink
from ratchet.spec.columns import parse_columns
from ratchet.spec.pipeline import Pipeline
from ratchet.spec.types import as_stored

Inspected = Mapping[tuple[str, str], str | None]
"""The objection, if any, of each table that could be read, by pipeline and sink."""


def inspect(specs: Iterable[Pipeline], opener: Callable[[Pipeline], Open] | None) -> Inspected:
    """Compare the direct sinks with their tables. This contacts other systems, so the caller must hold no locks."""
    objections: dict[tuple[str, str], str | None] = {}
    for spec in specs:
        opens = opener(spec) if opener else _open_directory
        for sink in _lake_sinks(spec):
            destination = cast(Destination, sink.destinations[0])
            with suppress(RatchetError), opens(destination, Owner.of(spec, sink)) as publisher:
                if publisher.look() is not None:
                    objections[spec.name, sink.name] = _objection(cast(Publisher, publisher))
    return objections


def problems(conn: Connection, spec: Pipeline, inspected: Inspected) -> Iterator[str]:
    """Yield the reasons why the columns of direct sinks do not fit their tables."""
    for sink in _lake_sinks(spec):
        if (spec.name, sink.name) not in inspected:
            yield from _committed_problems(conn, spec.name, sink)
        elif objection := inspected[spec.name, sink.name]:
            yield objection.removeprefix(f"{spec.name}: ")


def _lake_sinks(spec: Pipeline) -> list[Sink]:
    direct = ((sink, sink.destinations[0]) for sink in sinks_of(spec) if sink.is_direct)
    return [sink for sink, into in direct if into.user_class is None and not into.is_log]


def _open_directory(destination: Destination, owner: Owner) -> Reach:
    if destination.reached_by != "path":
        raise SettingsError(f"{destination.address} needs a connection.")
    return destination.open(owner, "")


def _objection(publisher: Publisher) -> str | None:
    try:
        publisher.check_columns()
    except DestinationRefused as error:
        return str(error)
    return None


def _committed_problems(conn: Connection, pipeline: str, sink: Sink) -> Iterator[str]:
    c = transactions.c
    columns = c.applied[sink.name]["columns"].label("columns")
    query = select(columns).where(c.pipeline == pipeline, c.applied.has_key(sink.name)).group_by("columns")
    schemas = conn.execute(query.order_by(func.max(c.committed_at))).scalars()
    # A column that has left the spec stays in the table.
    committed = {column.name.casefold(): column for schema in schemas for column in parse_columns(", ".join(schema))}
    for column in sink.declared:
        old = committed.get(column.name.casefold(), column)
        if (old.name, as_stored(old.type)) != (column.name, as_stored(column.type)):
            yield (
                f"sink {sink.name!r}: column {old.name} {old.type} of {sink.destinations[0].address} cannot become "
                f"{column.name} {column.type}. Declare a column with a new name. If you have changed the table, "
                "run `ratchet migrate` where it can read that table."
            )
