"""`ratchet origin`: trace rows to their Kafka records."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import asdict
from typing import TYPE_CHECKING, Annotated

import typer
from rich.table import Table

from ratchet.commands.context import JSON, NAME, ledger_of_environment, print_json
from ratchet.commands.output import format_cells, plain_table, print_parts
from ratchet.ledger.work import name_of

if TYPE_CHECKING:
    from ratchet.operate.snapshot.places import Origins


def origin(
    name: Annotated[str, NAME],
    sink: Annotated[str, typer.Argument(help="The name of the sink.", show_default=False)],
    key: Annotated[list[str], typer.Argument(metavar="COLUMN=VALUE…", help="The values to match.", show_default=False)],
    as_json: Annotated[bool, JSON] = False,
) -> None:
    """Trace matching sink rows back to their transactions and Kafka records."""
    from ratchet.operate.deletion.erase import parse_conditions
    from ratchet.operate.snapshot.places import origins
    from ratchet.spec.loading import load_pipeline

    with ledger_of_environment() as ledger:
        result = origins(ledger, load_pipeline(name), sink, parse_conditions(key))
    if as_json:
        print_json(asdict(result))
    else:
        print_parts(_format_origins(result))


def _format_origins(origins: Origins) -> Iterator[str | Table]:
    if not origins.made:
        yield f"{origins.pipeline}: {origins.sink} has no row with these values in {', '.join(origins.columns)}"
        return
    table = plain_table("transaction", "record")
    for source in origins.made:
        record = (
            "one of its records" if source.offset is None else f"{source.topic}-{source.partition} at {source.offset}"
        )
        table.add_row(*format_cells(name_of(source.txid, source.revision), record))
    yield table
    if origins.more:
        yield f"only the first {len(origins.made)} matches are shown"
    if origins.merged:
        yield f"transactions up to {origins.merged} are compacted, so each may also represent earlier ones"
