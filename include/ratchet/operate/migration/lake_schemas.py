"""Lets `migrate` refuse the schema changes that files or a lake table would refuse in the next run.

The table decides if it can be read, because its owner may have changed a type there. Otherwise the columns are compared
with those that the ledger has recorded for the sink's commits.

For a destination in `to`, only nested types are checked. PostgreSQL stores them as JSON, so no other check notices a
change.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from typing import cast

from sqlalchemy import Connection, func, select

from ratchet.destinations.direct import Publisher
from ratchet.destinations.files.config import FilesConfig
from ratchet.destinations.lake import Lake, LakeClient
from ratchet.destinations.port import Destination, Owner, Reach
from ratchet.errors import DestinationRefused, RatchetError, SettingsError
from ratchet.ledger import steps
from ratchet.ledger.schema import transactions
from ratchet.protocol.delivery.deliver import Open
from ratchet.sinks.lookup import sinks_of
from ratchet.sinks.port import Sink
from ratchet.sinks.schema.widening import is_wider, retyping_steps
from ratchet.spec.columns import Column, parse_columns
from ratchet.spec.pipeline import Pipeline
from ratchet.spec.types import Array, Map, Struct, as_stored

Inspected = Mapping[tuple[str, str], str | None]
"""The objection, if any, of each table that could be read, by pipeline and address."""


def inspect(specs: Iterable[Pipeline], opener: Callable[[Pipeline], Open] | None) -> Inspected:
    """Compare the sinks with their tables. This contacts other systems, so the caller must hold no locks."""
    objections: dict[tuple[str, str], str | None] = {}
    for spec in specs:
        opens = opener(spec) if opener else _open_directory
        for sink, lake in _lakes(spec):
            with suppress(RatchetError), opens(lake, Owner.of(spec, sink)) as client:
                if client.look() is not None:
                    objections[spec.name, lake.address] = _objection(cast("Publisher | LakeClient", client))
    return objections


def problems(conn: Connection, spec: Pipeline, inspected: Inspected) -> Iterator[str]:
    """Yield the reasons why the sinks' columns do not fit their files and lake tables."""
    for sink, lake in _lakes(spec):
        is_read, objection = (spec.name, lake.address) in inspected, inspected.get((spec.name, lake.address))
        if is_read and not objection:
            continue
        if not sink.is_direct:
            yield from _nested_problems(conn, spec.name, sink, lake)
        elif objection:
            yield objection.removeprefix(f"{spec.name}: ")
        else:
            for old, new in _changed_columns(conn, spec.name, sink):
                yield (
                    f"{_describe(sink, lake, old, new)}. Declare a column with a new name. If you have changed the "
                    "table, run `ratchet migrate` where it can read that table."
                )


def _nested_problems(conn: Connection, pipeline: str, sink: Sink, lake: Destination) -> Iterator[str]:
    if not any(each.destination == lake.address and each.is_attached for each in steps.destinations_of(conn, pipeline)):
        return
    changes = _changed_columns(conn, pipeline, sink)
    # A widened array of numbers is reported with the other widenings.
    for old, new in (pair for pair in changes if _is_nested(pair[1]) and not is_wider(pair[1].type, pair[0].type)):
        yield (
            f"{_describe(sink, lake, old, new)} while it is attached. To keep it attached, restore the type and "
            f"declare a column with a new name. To change the type: {retyping_steps(pipeline, lake.address, lake)}"
        )


def _describe(sink: Sink, lake: Destination, old: Column, new: Column) -> str:
    return f"sink {sink.name!r}: column {old.name} {old.type} of {lake.address} cannot become {new.name} {new.type}"


def _is_nested(column: Column) -> bool:
    return isinstance(column.type, Array | Map | Struct)


def _lakes(spec: Pipeline) -> Iterator[tuple[Sink, Destination]]:
    for sink in sinks_of(spec):
        lakes = [each for each in sink.destinations if isinstance(each, Lake | FilesConfig)]
        if lakes and (sink.is_direct or any(map(_is_nested, sink.declared))):
            yield from ((sink, lake) for lake in lakes)


def _open_directory(destination: Destination, owner: Owner) -> Reach:
    if destination.reached_by != "path":
        raise SettingsError(f"{destination.address} needs a connection.")
    return destination.open(owner, "")


def _objection(client: Publisher | LakeClient) -> str | None:
    try:
        client.check_columns()
    except DestinationRefused as error:
        return str(error)
    return None


def _changed_columns(conn: Connection, pipeline: str, sink: Sink) -> Iterator[tuple[Column, Column]]:
    """Yield each column whose type or case differs from its last commit, as it was and as it is declared."""
    c = transactions.c
    columns = c.applied[sink.name]["columns"].label("columns")
    query = select(columns).where(c.pipeline == pipeline, c.applied.has_key(sink.name)).group_by("columns")
    schemas = conn.execute(query.order_by(func.max(c.committed_at))).scalars()
    # A column that has left the spec stays in the table.
    committed = {column.name.casefold(): column for schema in schemas for column in parse_columns(", ".join(schema))}
    for column in sink.declared:
        old = committed.get(column.name.casefold(), column)
        if (old.name, as_stored(old.type)) != (column.name, as_stored(column.type)):
            yield old, column
