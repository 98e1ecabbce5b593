"""Makes a pipeline's commit tasks report their asset events one at a time.

Airflow inserts an asset, and its link to an alias, when it stores the first event. If two tasks succeed at once, one
violates a unique constraint, and Airflow discards its events and marks it failed without a retry.
"""

from __future__ import annotations

from contextlib import ExitStack, suppress
from typing import TYPE_CHECKING

from sqlalchemy import func, select

from ratchet.errors import LedgerUnreachable, Locked
from ratchet.ledger.connection import Ledger
from ratchet.logs import get_logger

if TYPE_CHECKING:
    from airflow.sdk import BaseOperator

WAIT_SECONDS = 30


def hold_until_reported(task: BaseOperator, ledger_url: str, pipeline: str) -> None:
    """Take the pipeline's asset lock, and hold it until Airflow has stored the running task's result.

    The rows are already committed, so the task continues without the lock if it is unavailable.
    """
    try:
        with ExitStack() as stack:
            ledger = stack.enter_context(Ledger(ledger_url, "ratchet assets", waits=False, lock_seconds=WAIT_SECONDS))
            conn = stack.enter_context(ledger.unchecked().begin())
            conn.execute(select(func.pg_advisory_xact_lock(func.hashtext("ratchet assets"), func.hashtext(pipeline))))
            held = stack.pop_all()
    except (LedgerUnreachable, Locked) as error:
        get_logger().info(f"Reporting the asset events without waiting for other commit tasks ({error.code}).")
        return

    def release(_context: object) -> None:
        with suppress(LedgerUnreachable):
            held.close()

    # Airflow calls these after it has stored the result. The user's callbacks may be slow, so they come later.
    for name in ("on_success_callback", "on_failure_callback", "on_retry_callback", "on_skipped_callback"):
        setattr(task, name, [release, *getattr(task, name)])
