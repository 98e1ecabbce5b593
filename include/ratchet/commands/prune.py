"""`ratchet prune`: delete old ledger history."""

from __future__ import annotations

from enum import StrEnum
from functools import partial
from typing import Annotated

import typer

from ratchet.commands.context import DRY_RUN, JSON, NAME, REASON, ledger_of_environment, print_done, who
from ratchet.commands.progress import progress
from ratchet.operate.reason import parse_reason


class Selection(StrEnum):
    ALL = "all"
    DAMAGED = "damaged"


def prune(
    name: Annotated[str, NAME],
    reason: Annotated[str, REASON],
    dry_run: Annotated[bool, DRY_RUN] = False,
    as_json: Annotated[bool, JSON] = False,
    kept_records: Annotated[
        Selection | None,
        typer.Option(help="Delete kept records instead: all after removing keep_records, or damaged transactions."),
    ] = None,
) -> None:
    """Delete ledger history older than keep_history, or else keep_deltas, without changing the sinks."""
    from ratchet.operate.deletion.prune import lines_of
    from ratchet.operate.deletion.prune import prune as prune_history
    from ratchet.operate.kept.deletion import prune_kept
    from ratchet.spec.loading import load_pipeline

    spec = load_pipeline(name)
    run = partial(prune_kept, only_damaged=kept_records == Selection.DAMAGED) if kept_records else prune_history
    with ledger_of_environment() as ledger, progress(f"{spec.name}: pruning") as reporter:
        result = run(ledger, spec, parse_reason(reason), who(), reporter.at, dry_run=dry_run)
    print_done(result, lines_of(result), as_json)
