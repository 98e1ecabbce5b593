"""`ratchet attach`: resume delivery to a destination."""

from __future__ import annotations

import sys
from functools import partial
from typing import Annotated

import typer

from ratchet.commands.context import DRY_RUN, JSON, NAME, REASON, ledger_of_environment, opener, print_done, who
from ratchet.commands.options import DESTINATION
from ratchet.commands.progress import ProgressReporter, progress
from ratchet.errors import IllegalMove
from ratchet.operate.reason import parse_reason


def attach(
    name: Annotated[str, NAME],
    destination: Annotated[str, DESTINATION],
    reason: Annotated[str, REASON],
    anew: Annotated[
        bool, typer.Option("--anew", help="Rebuild it from the sink, which also removes expired rows.")
    ] = False,
    from_here: Annotated[
        bool, typer.Option("--from-here", help="Keep its existing rows and send only future commits.")
    ] = False,
    with_skipped: Annotated[bool, typer.Option("--with-skipped", help="With --anew, also send skipped rows.")] = False,
    yes: Annotated[bool, typer.Option("--yes", help="Let --anew delete expired rows without asking.")] = False,
    dry_run: Annotated[bool, DRY_RUN] = False,
    as_json: Annotated[bool, JSON] = False,
) -> None:
    """Resume delivery to a destination, or rebuild it.

    By default, the destination receives the commits that it missed.
    """
    from ratchet.operate.delivery import destinations
    from ratchet.spec.loading import load_pipeline

    if anew and from_here:
        raise typer.BadParameter("use either --anew or --from-here, not both")
    if with_skipped and not anew:
        raise typer.BadParameter("--with-skipped needs --anew")
    mode = destinations.How.ANEW if anew else destinations.How.FROM_HERE if from_here else destinations.How.ON
    spec, why = load_pipeline(name), parse_reason(reason)
    with ledger_of_environment() as ledger, progress(f"{name}: {destination}") as reporter:
        result = destinations.attach(
            ledger,
            spec,
            destination,
            mode,
            why,
            who(),
            opener(spec),
            reporter.say,
            with_skipped=with_skipped,
            dry_run=dry_run,
            progress=reporter.at,
            confirm=None if yes else partial(_confirm, reporter, name),
        )
    print_done(result, destinations.lines_of(result), as_json)


def _confirm(reporter: ProgressReporter, pipeline: str, loss: str) -> None:
    if not (sys.stdin.isatty() and sys.stderr.isatty()):
        raise IllegalMove(f"{pipeline}: {loss} To delete them, repeat the command with --yes.")
    # The progress bar would overwrite the question.
    reporter.bar.stop()
    typer.confirm(f"{loss} Continue?", abort=True, err=True)
    reporter.bar.start()
