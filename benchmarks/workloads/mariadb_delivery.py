"""The process whose delivery to MariaDB is measured."""

from __future__ import annotations

import re
import time
from pathlib import Path

from ratchet import Pipeline
from ratchet.ledger.connection import Ledger
from ratchet.ledger.work import Claim
from ratchet.protocol.commit import commit


def deliver(url: str, spec: Pipeline, claim: Claim, by: str) -> tuple[float, float]:
    """Commit and deliver. Return the seconds, and this process's peak memory in MiB."""
    with Ledger(url) as ledger:
        started = time.monotonic()
        commit(ledger, spec, claim, lambda destination, owner: destination.open(owner, by))
        seconds = time.monotonic() - started
    (peak,) = re.findall(r"VmHWM:\s+(\d+)", Path("/proc/self/status").read_text())
    return seconds, int(peak) / 1024
