"""`ratchet where`: trace a Kafka record to its rows."""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import asdict
from typing import TYPE_CHECKING, Annotated

import typer

from ratchet.commands.context import JSON, NAME, TOPIC, ledger_of_environment, print_json
from ratchet.commands.output import print_parts
from ratchet.ledger.work import name_of

if TYPE_CHECKING:
    from ratchet.operate.snapshot.places import Found, Where


def where(
    name: Annotated[str, NAME],
    partition: Annotated[int, typer.Argument(help="The record's partition.", min=0, show_default=False)],
    offset: Annotated[int, typer.Argument(help="The record's offset.", min=0, show_default=False)],
    topic: Annotated[str | None, TOPIC] = None,
    as_json: Annotated[bool, JSON] = False,
) -> None:
    """Find the transaction that contains a Kafka record, and the record's rows in each sink."""
    from ratchet.operate.snapshot.places import where as locate
    from ratchet.spec.loading import load_pipeline

    with ledger_of_environment() as ledger:
        location = locate(ledger, load_pipeline(name), partition, offset, topic)
    if as_json:
        print_json(asdict(location))
    else:
        print_parts(_format_location(location))


def _format_location(location: Where) -> Iterator[str]:
    prefix = (
        f"{location.pipeline}: offset {location.offset} of partition {location.partition}"
        f"{f' of {location.topic}' if location.is_of_several else ''}"
    )
    if not location.places:
        if location.planned_until is None:
            yield f"{prefix}: no plan has this partition"
        elif location.offset >= location.planned_until:
            yield f"{prefix} is not planned yet; plans end at {location.planned_until}"
        else:
            yield f"{prefix} was never planned, or is pruned; the ledger has plans from {location.planned_from} on"
    for place in location.places:
        span = f"{place.topic}-{location.partition}[{place.from_offset},{place.until_offset})"
        yield (
            f"{prefix} is of {name_of(place.txid, place.revision)}, which is {place.state}: "
            f"{span}, source {place.source}"
        )
        if place.lost_why:
            yield f"  a person took it out of the plan: {place.lost_why}"
        for sink_rows in place.sinks:
            yield from (f"  {line}" for line in _format_sink_rows(sink_rows))


def _format_sink_rows(result: Found) -> Iterator[str]:
    from ratchet.operate.snapshot.places import Unknown

    explanations = {
        Unknown.NOT_COMMITTED: "nobody sees rows of this transaction",
        Unknown.COMBINED: "not known; a row stands for many records",
        Unknown.MERGED: "not known; old transactions are merged, and the last row of each key is kept",
        Unknown.REPLACED: "no row; the transform gave none, or a later record of its key took its place",
        Unknown.EXPIRED: "its rows have expired",
        None: "no row",
    }
    if not result.rows:
        yield f"{result.sink}: {explanations[result.unknown]}"
    for row in result.rows:
        yield f"{result.sink}: {json.dumps(row, ensure_ascii=False)}"
