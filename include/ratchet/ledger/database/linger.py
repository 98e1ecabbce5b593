"""Closes a ledger's connections after a delay, unless it is used again."""

from __future__ import annotations

from collections.abc import Generator
from contextlib import contextmanager
from threading import Timer

from ratchet.ledger.connection import Ledger

_closers: dict[Ledger, Timer] = {}


@contextmanager
def closing_after(ledger: Ledger, seconds: float) -> Generator[None]:
    """Close the connections `seconds` after the block, or at once if it fails. Only one thread may use the ledger."""
    if closer := _closers.pop(ledger, None):
        closer.cancel()
        closer.join()
    try:
        yield
    except BaseException:
        seconds = 0
        raise
    finally:
        for other, closer in list(_closers.items()):
            if closer.finished.is_set():
                _closers.pop(other, None)
        if seconds:
            _closers[ledger] = closer = Timer(seconds, ledger.close)
            closer.daemon = True
            closer.start()
        else:
            ledger.close()
