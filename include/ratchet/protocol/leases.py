"""Grants, renews and checks leases: how long a claim lasts without a heartbeat, by the database's clock."""

from __future__ import annotations

from datetime import datetime, timedelta
from functools import lru_cache

from sqlalchemy import ColumnElement, func, update

from ratchet.errors import Fenced, Refused
from ratchet.ledger.connection import Ledger
from ratchet.ledger.schema import transactions
from ratchet.ledger.transactions import is_row, read_transaction
from ratchet.ledger.work import Claim
from ratchet.protocol.deadlines import abort_if_overdue

RENEW = """
    with mine as (
        select t.pipeline, t.txid, t.revision, w.lease_seconds
        from unnest(
            %(pipeline)s::text[], %(txid)s::bigint[], %(revision)s::int[], %(claim)s::int[], %(lease_seconds)s::int[]
        ) as w (pipeline, txid, revision, claim, lease_seconds)
        join ratchet.transactions t
            on t.pipeline = w.pipeline and t.txid = w.txid and t.revision = w.revision
            and t.claim = w.claim and not t.claim_ended
        for no key update of t skip locked
    )
    update ratchet.transactions t
    set lease_until = clock_timestamp() + make_interval(secs => mine.lease_seconds)
    from mine
    where t.pipeline = mine.pipeline and t.txid = mine.txid and t.revision = mine.revision
"""
"""The equivalent of `renew` for PREPARED transactions, which have no deadline, as one statement for an async driver.

Locked rows, such as that of a commit in progress, are skipped until the next renewal. Waiting for one would keep the
rows of all other pipelines locked.
"""


@lru_cache(maxsize=256)
def lease(seconds: int) -> ColumnElement[datetime]:
    """Return the expiry time of a lease that is granted now."""
    return func.clock_timestamp() + timedelta(seconds=seconds)


def holds(seconds: int) -> ColumnElement[bool]:
    """Return the condition that a transaction's lease has not expired.

    A lease that outlasts a new one was granted while the database's clock was ahead. It counts as expired, because it
    would otherwise be extended by the clock's error.
    """
    return transactions.c.lease_until.between(func.clock_timestamp(), lease(seconds))


def renew(ledger: Ledger, claim: Claim, lease_seconds: int) -> None:
    """Extend the lease from now.

    Raises:
        Fenced: Another run holds the claim, or settle has ended it.
        Refused: The epoch's deadline has passed, and the transaction was aborted.
    """
    with ledger.begin() as conn:
        row = read_transaction(conn, claim.pipeline, claim.txid, claim.revision, lock=True)
        if row.claim != claim.number or row.claim_ended:
            raise Fenced(
                f"{claim.pipeline}: {claim} is no longer held by this run, which has ended, was cleared or was "
                "replaced by another run"
            )
        overdue = abort_if_overdue(conn, row)
        if overdue is None:
            conn.execute(update(transactions).where(is_row(row)).values(lease_until=lease(lease_seconds)))
    if overdue is not None:
        raise Refused(f"{claim.pipeline}: {claim} is aborted: {overdue.reason}")
