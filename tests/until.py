"""Waiting for a condition with a deadline."""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from typing import TypeVar

T = TypeVar("T")

DEADLINE_FACTOR = 2 if int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1")) > 1 else 1
"""Lengthens deadlines and test timeouts when other test processes, with their own servers, share the processors."""


def until(what: str, look: Callable[[], T], seconds: float = 120) -> T:
    """What `look` gives as soon as it is true; AssertionError with `what` and its last answer at the deadline."""
    began, seconds = time.monotonic(), seconds * DEADLINE_FACTOR
    while not (found := look()):
        waited = time.monotonic() - began
        assert waited < seconds, f"not within {seconds:.0f} s: {what}; {found!r}"
        # Whoever has waited for long is not in a hurry, and most looks ask Airflow, whom an answer costs 20 ms.
        time.sleep(min(0.05 + waited / 20, 0.3))
    return found
