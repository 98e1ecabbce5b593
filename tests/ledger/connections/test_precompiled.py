"""Statements that are compiled without a server serve ordinary runs."""

from __future__ import annotations

import pytest
from sqlalchemy import event
from sqlalchemy.dialects.postgresql import Insert

from ratchet.ledger.database import statement_cache
from ratchet.ledger.requests import of_run
from ratchet.ledger.transactions import read_line, read_transaction
from ratchet.ledger.work import Run
from ratchet.operate.effects import effects_of
from ratchet.protocol.commit import commit
from ratchet.protocol.common_queries import common_queries
from ratchet.protocol.failures import last_error
from ratchet.protocol.planning.follow_up_runs import asked_revision

from ..staging import SPEC, prepare, start


@pytest.fixture
def shared_statements():
    """Leave the product's own cache in place."""


def test_runs_use_every_precompiled_statement_with_their_own_parameters(ledger, log, monkeypatch):
    monkeypatch.setattr(statement_cache, "PRECOMPILED", {})
    queries = common_queries(SPEC.model_copy(update={"name": "another"}))
    statement_cache.precompile(queries)
    unused = set(statement_cache.PRECOMPILED.values())
    # One query uses PostgreSQL's own INSERT construct, which SQLAlchemy 2.0 never caches.
    assert len(unused) == len(queries) - (not Insert.inherit_cache)

    @event.listens_for(ledger.engine, "before_cursor_execute", named=True)
    def note(context, **_):
        unused.discard(context.compiled)

    for txid, run_id in enumerate("ab", 1):
        begun = start(ledger, SPEC, log, run_id)
        prepare(ledger, SPEC, begun)
        outcome = commit(ledger, SPEC, begun.claim, lambda *_: None)
        assert [each.txid for each in effects_of(ledger, begun.claim, outcome.txids, 0).transactions] == [txid]
        assert asked_revision(ledger, SPEC) is None
        with ledger.snapshot() as conn:
            row = read_transaction(conn, SPEC.name, txid)
            assert (row.run_id, row.state, read_line(conn, SPEC.name).head) == (run_id, "COMMITTED", txid)
            assert last_error(conn, row) is None
            assert of_run(conn, SPEC.name, Run(SPEC.name, run_id)) is None
    assert [str(statement) for statement in unused] == []
