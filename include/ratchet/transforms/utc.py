"""Runs a transform in UTC, because Python and PySpark read a naive `datetime` in the machine's time zone."""

from __future__ import annotations

import os
import time
from collections.abc import Generator
from contextlib import contextmanager
from threading import Lock

_LOCK = Lock()
_OUTER_ZONES: list[str | None] = []
"""One entry for each open block, in any thread. The first is the process's own zone."""


@contextmanager
def in_utc() -> Generator[None]:
    with _LOCK:
        _OUTER_ZONES.append(os.environ.get("TZ"))
        _set_zone("UTC")
    try:
        yield
    finally:
        with _LOCK:
            _set_zone(_OUTER_ZONES.pop())


def _set_zone(zone: str | None) -> None:
    if zone is None:
        os.environ.pop("TZ", None)
    else:
        os.environ["TZ"] = zone
    time.tzset()
