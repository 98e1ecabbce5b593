"""Lets a run continue after a crash of PostgreSQL has emptied its staging tables.

The epoch is then aborted, although its records and its code are not at fault. The same run starts the next one.
"""

from __future__ import annotations

from dataclasses import replace

from sqlalchemy import exists, select

from ratchet.ledger import requests
from ratchet.ledger.connection import Ledger
from ratchet.ledger.requests import Request
from ratchet.ledger.schema import events
from ratchet.ledger.states import State
from ratchet.ledger.transactions import read_transaction
from ratchet.ledger.work import Claim, Run
from ratchet.runs import creation
from ratchet.sinks import stage
from ratchet.spec.pipeline import Pipeline


def was_lost(ledger: Ledger, claim: Claim) -> bool:
    """Return whether the claim's epoch was aborted for its lost rows, even if another has started since."""
    c = events.c
    of_epoch = c.pipeline == claim.pipeline, c.txid == claim.txid, c.revision == claim.revision, c.epoch == claim.epoch
    is_lost = c.move == State.ABORTED, c.detail["why"].astext == stage.LOST
    with ledger.begin() as conn:
        return conn.execute(select(exists().where(*of_epoch, *is_lost))).scalar_one()


def request_restart(ledger: Ledger, spec: Pipeline, run: Run, claim: Claim, attempt: int) -> Request:
    """Hand the work of a run's mapped tasks to the task with this `attempt`, because they cannot run again."""
    with ledger.begin() as conn:
        if (request := requests.of_run(conn, spec.name, run)) is None:
            if claim.revision:
                row = read_transaction(conn, spec.name, claim.txid, claim.revision)
                request = creation.for_revision(conn, spec, run, row)
            else:
                request = replace(creation.for_target(conn, spec, run, None), until_txid=claim.txid)
            requests.store(conn, request)
        return requests.change(conn, request, serial=True, attempt=attempt)
