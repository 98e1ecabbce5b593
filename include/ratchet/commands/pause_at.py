"""`ratchet pause-at`: pause a pipeline after a transaction."""

from __future__ import annotations

from typing import Annotated

from ratchet.commands.context import DRY_RUN, JSON, NAME, REASON, TXID, ledger_of_environment, say, who
from ratchet.operate.reason import parse_reason


def pause_at(
    name: Annotated[str, NAME],
    reason: Annotated[str, REASON],
    txid: Annotated[int | None, TXID] = None,
    dry_run: Annotated[bool, DRY_RUN] = False,
    as_json: Annotated[bool, JSON] = False,
) -> None:
    """Pause a pipeline after a transaction, by default the latest one started.

    Transactions up to and including that one still commit; later ones do not.
    """
    from ratchet.operate import pauses
    from ratchet.spec.loading import load_pipeline

    spec, why = load_pipeline(name), parse_reason(reason)
    with ledger_of_environment() as ledger:
        say(pauses.pause_at(ledger, spec, txid, why, who(), dry_run=dry_run), as_json)
