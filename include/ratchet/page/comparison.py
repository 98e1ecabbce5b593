"""Compares a replay's rows for the page, in a child process.

The API server outlives a deploy and serves other users, so it does not run transforms or Spark's client itself.
"""

from __future__ import annotations

import os
import pickle
import subprocess
import sys
from dataclasses import dataclass, field
from threading import BoundedSemaphore

from ratchet.errors import RatchetError
from ratchet.ledger.connection import Ledger
from ratchet.operate.replays.impact import Impact
from ratchet.operate.replays.plan import Selection
from ratchet.operate.replays.preview import preview, spark_reprocessor
from ratchet.spark.servers import Servers
from ratchet.spec.loading import load_pipeline

SECONDS = 20
"""No further transaction is compared after this long, so that the response usually precedes a proxy's timeout."""
TIMEOUT_SECONDS = 180
_processes = BoundedSemaphore(2)


@dataclass(frozen=True)
class Job:
    """The child's input. It has secrets, so it is sent through a pipe."""

    pipeline: str
    txids: tuple[int, ...]
    selection: Selection
    ledger_url: str = field(repr=False)
    spark_url: str = field(repr=False)
    servers: Servers


def compare(job: Job) -> Impact | str:
    """Return the replay's impact, or the reason why it is unknown."""
    if not _processes.acquire(blocking=False):
        return "other comparisons are running"
    try:
        child = subprocess.run(  # noqa: S603
            [sys.executable, "-P", "-m", __name__],
            input=pickle.dumps(job),
            stdout=subprocess.PIPE,
            env=os.environ | {"PYTHONPATH": os.pathsep.join(sys.path)},
            timeout=TIMEOUT_SECONDS,
            check=True,
        )
    except subprocess.TimeoutExpired:
        return f"the comparison took more than {TIMEOUT_SECONDS} seconds"
    except (subprocess.CalledProcessError, OSError):
        return "the comparison failed; see the API server's log"
    finally:
        _processes.release()
    return pickle.loads(child.stdout)  # noqa: S301


def _run(job: Job) -> Impact | str:
    try:
        spec, selection = load_pipeline(job.pipeline), job.selection
        with Ledger(job.ledger_url) as ledger, spark_reprocessor(spec, job.spark_url, job.servers) as reprocess:
            return preview(
                ledger,
                spec,
                reprocess,
                job.txids,
                period=selection.period,
                voided=selection.voided,
                stale=selection.stale,
                seconds=SECONDS,
            ).impact
    except (RatchetError, ImportError) as error:
        return str(error)


if __name__ == "__main__":
    with os.fdopen(os.dup(1), "wb") as output:
        # A transform's own output must not mix with the result.
        os.dup2(2, 1)
        pickle.dump(_run(pickle.load(sys.stdin.buffer)), output)  # noqa: S301
