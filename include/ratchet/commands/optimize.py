"""`ratchet optimize`: do the upkeep of lake tables."""

from __future__ import annotations

from typing import Annotated

import typer

from ratchet.commands.context import DRY_RUN, JSON, NAME, ledger_of_environment, opener, print_done


def optimize(
    name: Annotated[str, NAME],
    destination: Annotated[
        str | None, typer.Argument(help="One table's address, as `status` shows it. By default, all lake tables.")
    ] = None,
    dry_run: Annotated[bool, DRY_RUN] = False,
    as_json: Annotated[bool, JSON] = False,
) -> None:
    """Compact and vacuum a pipeline's Delta Lake tables, and expire old snapshots of its Iceberg tables."""
    from ratchet.operate.delivery.optimize import describe
    from ratchet.operate.delivery.optimize import optimize as run
    from ratchet.spec.loading import load_pipeline

    spec = load_pipeline(name)
    with ledger_of_environment() as ledger:
        result = run(ledger, spec, opener(spec), destination, dry_run=dry_run)
    print_done(result, [describe(table, dry_run=dry_run) for table in result.tables], as_json)
