"""Publishes a running stack's addresses in a file, where the project's `ratchet` command finds them."""

from __future__ import annotations

import json
import os
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from pathlib import Path

import psutil

from ratchet.dev.stack.checkout import CHECKOUT
from ratchet.dev.stack.start_time import StartTime

DEMO = CHECKOUT / ".state" / "demo"
"""The state of the stack that `make demo` and `ratchet stack up` start."""


@dataclass(frozen=True)
class Addresses:
    """The address of each server, or None if the stack does not include it."""

    ledger: str | None
    kafka: Mapping[str, str] | None
    spark: str | None
    airflow: str | None
    airflow_variables: Mapping[str, str] = field(default_factory=dict[str, str])
    """The environment variables that point the `airflow` command at these servers."""

    @property
    def variables(self) -> dict[str, str]:
        """The environment variables that point the `ratchet` command at these servers."""
        kafka = None if self.kafka is None else json.dumps(self.kafka)
        values = {
            "RATCHET_LEDGER_URL": self.ledger,
            "RATCHET_KAFKA": kafka,
            "RATCHET_SPARK": self.spark,
            "RATCHET_AIRFLOW_URL": self.airflow,
        }
        return {name: value for name, value in values.items() if value is not None}


def publish(home: Path, addresses: Addresses) -> None:
    """Write the addresses to a file that only this user can read, because the ledger URL has a password."""
    fresh = _file(home).with_suffix(".new")
    fresh.unlink(missing_ok=True)
    with os.fdopen(os.open(fresh, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "w") as file:
        json.dump(asdict(addresses), file)
    fresh.rename(_file(home))


def withdraw(home: Path) -> None:
    """Remove the published addresses."""
    _file(home).unlink(missing_ok=True)


def published(home: Path) -> Addresses | None:
    """Return the addresses of the stack in `home` if it is running. A file left by a killed stack is ignored."""
    if running(home) is None:
        return None
    try:
        return Addresses(**json.loads(_file(home).read_text()))
    except (OSError, ValueError, TypeError):
        # The stack is still starting, or belongs to another user or version.
        return None


def running(home: Path) -> psutil.Process | None:
    """Return the supervisor of `home` if it is alive. The start time is compared because process ids are reused."""
    try:
        pid, *started = json.loads((Path(home) / "supervisor.pid").read_text())
        return psutil.Process(pid) if StartTime(*started).matches(pid) else None
    except (OSError, ValueError, TypeError, psutil.Error):
        return None


def _file(home: Path) -> Path:
    return home / "addresses.json"
