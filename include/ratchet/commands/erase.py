"""`ratchet erase`: delete matching rows from a sink."""

from __future__ import annotations

from typing import Annotated

import typer

from ratchet.commands.context import DRY_RUN, JSON, NAME, REASON, ledger_of_environment, opener, print_done, who
from ratchet.commands.options import YES
from ratchet.commands.progress import progress
from ratchet.operate.reason import parse_reason


def erase(
    name: Annotated[str, NAME],
    sink: Annotated[str, typer.Argument(help="The name of an Append sink, or dead_letters.", show_default=False)],
    key: Annotated[list[str], typer.Argument(metavar="COLUMN=VALUE…", help="The values to match.", show_default=False)],
    reason: Annotated[str, REASON],
    yes: Annotated[bool, YES] = False,
    dry_run: Annotated[bool, DRY_RUN] = False,
    as_json: Annotated[bool, JSON] = False,
    deleted: Annotated[
        bool, typer.Option("--deleted", help="Record your own deletion from a direct sink, given as _txid=N,N.")
    ] = False,
) -> None:
    """Permanently delete matching committed rows from an Append sink, for example for an erasure request."""
    from ratchet.operate.deletion.erase import erase as run
    from ratchet.operate.deletion.erase import lines_of, parse_conditions
    from ratchet.operate.deletion.erase_direct import record_deletion
    from ratchet.spec.loading import load_pipeline

    spec, why, values = load_pipeline(name), parse_reason(reason), parse_conditions(key)
    if not (yes or dry_run):
        question = f"Delete the rows of {sink} with these values in {', '.join(values)}?"
        typer.confirm(
            "Permanently rule out replays of these transactions?" if deleted else question, abort=True, err=True
        )
    with ledger_of_environment() as ledger, progress(f"{spec.name}: erasing") as reporter:
        if deleted:
            result = record_deletion(ledger, spec, sink, values, why, who(), opener(spec), reporter.at, dry_run=dry_run)
        else:
            result = run(ledger, spec, sink, values, why, who(), reporter.at, dry_run=dry_run)
    print_done(result, lines_of(result), as_json)
