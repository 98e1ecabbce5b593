"""`ratchet detach`: stop delivery to a destination."""

from __future__ import annotations

from typing import Annotated

from ratchet.commands.context import DRY_RUN, JSON, NAME, REASON, ledger_of_environment, print_done, who
from ratchet.commands.options import DESTINATION
from ratchet.operate.reason import parse_reason


def detach(
    name: Annotated[str, NAME],
    destination: Annotated[str, DESTINATION],
    reason: Annotated[str, REASON],
    dry_run: Annotated[bool, DRY_RUN] = False,
    as_json: Annotated[bool, JSON] = False,
) -> None:
    """Stop delivering to a destination, so that the pipeline can continue without it."""
    from ratchet.operate.delivery import destinations

    why = parse_reason(reason)
    with ledger_of_environment() as ledger:
        result = destinations.detach(ledger, name, destination, why, who(), dry_run=dry_run)
    print_done(result, destinations.lines_of(result), as_json)
