"""Formats sets of txids for messages."""

from __future__ import annotations

from collections.abc import Iterable

from ratchet.values.txids import Txids


def spans(txids: Iterable[int]) -> str:
    """Format txids as `transaction 3` or `transactions 3, 5 to 9`."""
    text = ", ".join(str(a) if a == b else f"{a} to {b}" for a, b in Txids.of(txids).ranges)
    return f"transaction {text}" if text.isdigit() else f"transactions {text}"
