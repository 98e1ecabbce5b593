"""`ratchet erase`: delete matching kept records, or matching rows of a sink."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated

import typer

from ratchet.commands.context import (
    DRY_RUN,
    JSON,
    NAME,
    REASON,
    format_endpoints,
    ledger_of_environment,
    opener,
    print_done,
    who,
)
from ratchet.commands.options import YES
from ratchet.commands.output import print_lines
from ratchet.commands.progress import progress
from ratchet.errors import NotRevisable
from ratchet.operate.reason import parse_reason

if TYPE_CHECKING:
    from ratchet.operate.deletion.erase import Erased
    from ratchet.spec.pipeline import Pipeline


def erase(
    name: Annotated[str, NAME],
    sink: Annotated[str, typer.Argument(help="kept_records, an Append sink, or dead_letters.", show_default=False)],
    key: Annotated[list[str], typer.Argument(metavar="COLUMN=VALUE…", help="The values to match.", show_default=False)],
    reason: Annotated[str, REASON],
    yes: Annotated[bool, YES] = False,
    dry_run: Annotated[bool, DRY_RUN] = False,
    as_json: Annotated[bool, JSON] = False,
    deleted: Annotated[
        bool, typer.Option("--deleted", help="Record your own deletion from a direct sink, given as _txid=N,N.")
    ] = False,
) -> None:
    """Permanently delete a customer from the kept records and all sinks, or matching rows from one Append sink."""
    from ratchet.operate.deletion.erase import erase as run
    from ratchet.operate.deletion.erase import lines_of, parse_conditions
    from ratchet.operate.deletion.erase_direct import record_deletion
    from ratchet.operate.deletion.remaining_copies import kept_records_name
    from ratchet.spec.loading import load_pipeline

    spec, why, values = load_pipeline(name), parse_reason(reason), parse_conditions(key)
    if sink == kept_records_name(spec) and not deleted:
        _erase_records(spec, values, why, ask=not yes, dry_run=dry_run, as_json=as_json)
        return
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


def _erase_records(spec: Pipeline, key: dict[str, str], why: str, *, ask: bool, dry_run: bool, as_json: bool) -> None:
    from ratchet.operate.deletion.erase_records import erase_records, lines_of, summarize

    def confirm(plan: Erased) -> None:
        if not reporter.bar.disable:
            reporter.bar.stop()
        print_lines(summarize(plan), err=True)
        typer.confirm("This cannot be undone. Continue?", abort=True, err=True)

    endpoints = format_endpoints(spec)
    with ledger_of_environment() as ledger, progress(f"{spec.name}: searching") as reporter:
        result = erase_records(
            ledger,
            spec,
            key,
            why,
            who(),
            reporter.at,
            endpoints=endpoints,
            dry_run=dry_run,
            confirm=confirm if ask else None,
        )
    print_done(result, lines_of(result), as_json)
    if result.problems:
        raise NotRevisable(f"{spec.name}: the erasure cannot reach every sink. Remove the remaining copies as listed.")
