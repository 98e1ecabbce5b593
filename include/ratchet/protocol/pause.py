"""Messages about a paused pipeline."""

from __future__ import annotations

from ratchet.ledger.rows import Pause
from ratchet.ledger.work import name_of, utc

DETACHED = "a destination that Spark writes directly is detached"
"""The reason of a pause that `detach` begins."""


def pause_position(pause: Pause) -> str:
    """Describe where the pipeline stops, as in "after transaction 5"."""
    return f"after {name_of(pause.txid)}" if pause.txid else "before its first transaction"


def why_paused(pipeline: str, pause: Pause) -> str:
    """Describe a pause in one line, with the command that ends it."""
    command = f"attach {pipeline} DESTINATION" if pause.reason == DETACHED else f"resume {pipeline}"
    retired = f", or `ratchet resume {pipeline} --reason …` if its sink was removed" if pause.reason == DETACHED else ""
    return (
        f"{pipeline} is paused {pause_position(pause)} by {pause.who} since {utc(pause.at)}: {pause.reason}; "
        f"run `ratchet {command} --reason …` to continue{retired}"
    )
