"""`ratchet drop`: delete a pipeline."""

from __future__ import annotations

from typing import Annotated

import typer

from ratchet.commands.context import DRY_RUN, JSON, NAME, REASON, ledger_of_environment, print_done, who
from ratchet.commands.options import YES
from ratchet.operate.reason import parse_reason


def drop(
    name: Annotated[str, NAME],
    reason: Annotated[str, REASON],
    yes: Annotated[bool, YES] = False,
    dry_run: Annotated[bool, DRY_RUN] = False,
    as_json: Annotated[bool, JSON] = False,
) -> None:
    """Permanently delete a pipeline's tables and history.

    The pipeline and table names can then be reused. Tables that you created are kept. Works without the spec.
    """
    from ratchet.operate.deletion.drop import drop as run
    from ratchet.operate.deletion.drop import lines_of

    why = parse_reason(reason)
    if not (yes or dry_run):
        typer.confirm(f"Drop all tables and the history of {name}?", abort=True, err=True)
    with ledger_of_environment() as ledger:
        result = run(ledger, name, why, who(), lambda line: typer.echo(line, err=True), dry_run=dry_run)
    print_done(result, lines_of(result), as_json)
