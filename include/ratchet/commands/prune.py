"""`ratchet prune`: delete old ledger history."""

from __future__ import annotations

from typing import Annotated

from ratchet.commands.context import DRY_RUN, JSON, NAME, REASON, ledger_of_environment, print_done, who
from ratchet.commands.progress import progress
from ratchet.operate.reason import parse_reason


def prune(
    name: Annotated[str, NAME],
    reason: Annotated[str, REASON],
    dry_run: Annotated[bool, DRY_RUN] = False,
    as_json: Annotated[bool, JSON] = False,
) -> None:
    """Delete ledger history older than keep_history, or else keep_deltas, without changing the sinks."""
    from ratchet.operate.deletion.prune import lines_of
    from ratchet.operate.deletion.prune import prune as run
    from ratchet.spec.loading import load_pipeline

    spec = load_pipeline(name)
    with ledger_of_environment() as ledger, progress(f"{spec.name}: pruning") as reporter:
        result = run(ledger, spec, parse_reason(reason), who(), reporter.at, dry_run=dry_run)
    print_done(result, lines_of(result), as_json)
