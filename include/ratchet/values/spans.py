"""Formats sets of txids for messages."""

from __future__ import annotations

from collections.abc import Iterable


def spans(txids: Iterable[int]) -> str:
    """Format txids as `transaction 3` or `transactions 3, 5 to 9`."""
    runs: list[list[int]] = []
    for txid in sorted(txids):
        if runs and runs[-1][1] == txid - 1:
            runs[-1][1] = txid
        else:
            runs.append([txid, txid])
    text = ", ".join(str(a) if a == b else f"{a} to {b}" for a, b in runs)
    return f"transaction {text}" if text.isdigit() else f"transactions {text}"
