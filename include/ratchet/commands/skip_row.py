"""`ratchet skip-row`: exclude a committed row from one destination."""

from __future__ import annotations

from typing import Annotated

import typer

from ratchet.commands.context import DRY_RUN, JSON, NAME, REASON, ledger_of_environment, opener, print_done, who
from ratchet.commands.options import DESTINATION
from ratchet.operate.reason import parse_reason


def skip_row(
    name: Annotated[str, NAME],
    destination: Annotated[str, DESTINATION],
    reason: Annotated[str, REASON],
    values: Annotated[
        list[str] | None,
        typer.Argument(metavar="[COLUMN=VALUE…]", help="The row, by its values or position.", show_default=False),
    ] = None,
    row: Annotated[str | None, typer.Option(help="The row, by the id that `ratchet status` shows.")] = None,
    all_matching: Annotated[bool, typer.Option("--all-matching", help="Skip every row that has the values.")] = False,
    dry_run: Annotated[bool, DRY_RUN] = False,
    as_json: Annotated[bool, JSON] = False,
) -> None:
    """Skip a committed row for one destination; by default, the row that the destination refuses."""
    from ratchet.operate.deletion.erase import parse_conditions
    from ratchet.operate.delivery.skip_row import lines_of
    from ratchet.operate.delivery.skip_row import skip_row as run
    from ratchet.spec.loading import load_pipeline

    if values and row is not None:
        raise typer.BadParameter("give either COLUMN=VALUE or --row")
    if all_matching and not values:
        raise typer.BadParameter("--all-matching needs COLUMN=VALUE")
    spec, why, selector = load_pipeline(name), parse_reason(reason), parse_conditions(values) if values else row
    with ledger_of_environment() as ledger:
        result = run(
            ledger, spec, destination, selector, why, who(), opener(spec), all_matching=all_matching, dry_run=dry_run
        )
    print_done(result, lines_of(result), as_json)
