"""An attempt at a slice of an erasure, which runs in the task's own process."""

from __future__ import annotations

from dataclasses import dataclass
from typing import NoReturn

from ratchet.ledger.connection import Ledger
from ratchet.ledger.work import SliceWork
from ratchet.protocol.failures import errors_recorded
from ratchet.protocol.process import process_slice
from ratchet.spark.servers import Servers
from ratchet.spec.pipeline import Pipeline


@dataclass(frozen=True, eq=False)
class ErasureJob:
    spec: Pipeline
    work: SliceWork
    ledger: Ledger
    servers: Servers

    def run(self) -> str:
        with errors_recorded(self.ledger, self.work.token):
            return str(process_slice(self.ledger, self.spec, self.work, _no_job, self.servers.open))

    def stop(self) -> None:
        """Do nothing: the work ends with the process, and the ledger fences it until then."""


def _no_job() -> NoReturn:
    raise AssertionError("an erasure processes no record")
