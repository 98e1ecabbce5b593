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
            yield f"{prefix}: this partition has never been planned"
        elif location.offset >= location.planned_until:
            yield f"{prefix} is not planned yet; planned offsets end at {location.planned_until}"
        else:
            yield (
                f"{prefix} was never planned or has been pruned; planned offsets in the ledger start at "
                f"{location.planned_from}"
            )
    for place in location.places:
        span = f"{place.topic}-{location.partition}[{place.from_offset},{place.until_offset})"
        yield (
            f"{prefix} belongs to {name_of(place.txid, place.revision)}, which is {place.state}: "
            f"{span}, source generation {place.source}"
        )
        if place.lost_why:
            yield f"  an operator removed it from the plan: {place.lost_why}"
        for sink_rows in place.sinks:
            yield from (f"  {line}" for line in _format_sink_rows(sink_rows))


def _format_sink_rows(result: Found) -> Iterator[str]:
    from ratchet.operate.snapshot.places import Unknown

    explanations = {
        Unknown.NOT_COMMITTED: "no visible rows; the transaction is not committed",
        Unknown.COMBINED: "unknown; each row aggregates many records",
        Unknown.MERGED: "unknown; compaction has kept only the latest row of each key",
        Unknown.REPLACED: "no row; the transform produced none, or a later record with the same key replaced it",
        Unknown.EXPIRED: "its rows have expired",
        Unknown.DIRECT: "not in PostgreSQL; filter the sink's destination by this _txid and _offset",
        None: "no row",
    }
    if not result.rows:
        yield f"{result.sink}: {explanations[result.unknown]}"
    for row in result.rows:
        yield f"{result.sink}: {json.dumps(row, ensure_ascii=False)}"
