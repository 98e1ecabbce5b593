"""`ratchet repair`: correct the logs of Delta Lake tables."""

from __future__ import annotations

from typing import Annotated

from ratchet.commands.context import DRY_RUN, JSON, NAME, ledger_of_environment, opener, print_done


def repair(
    name: Annotated[str, NAME],
    dry_run: Annotated[bool, DRY_RUN] = False,
    as_json: Annotated[bool, JSON] = False,
) -> None:
    """Correct the statistics and files that delta-rs mishandles in a pipeline's Delta Lake tables."""
    from ratchet.operate.delivery.repair import lines_of
    from ratchet.operate.delivery.repair import repair as run
    from ratchet.spec.loading import load_pipeline

    spec = load_pipeline(name)
    with ledger_of_environment() as ledger:
        result = run(ledger, spec, opener(spec), dry_run=dry_run)
    print_done(result, lines_of(result), as_json)
