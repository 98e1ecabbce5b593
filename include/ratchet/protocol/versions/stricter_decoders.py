"""Stops a pipeline whose spec an earlier decoder accepted, but under which its records are now dead letters.

Only the first transaction after the upgrade and replays of older ones are checked, so a later stray record is an
ordinary dead letter.
"""

from __future__ import annotations

from sqlalchemy import Connection, Executable, func, or_, select

from ratchet.ledger.database.prebuilt import Param, Prebuilt
from ratchet.ledger.rows import Transaction
from ratchet.ledger.schema import transactions
from ratchet.ledger.states import State
from ratchet.ledger.work import counted
from ratchet.protocol.gate_kinds import Answer, MaxDeadLetters, Prepared
from ratchet.sinks import delta
from ratchet.spec.pipeline import DEAD_LETTERS, Pipeline

TITLE = "the spec fits the upgraded decoder"
_VERSION = 4
_NEW_ERRORS = "the key: found undeclared fields%", "column %; names are case-sensitive%"


def may_apply(spec: Pipeline) -> bool:
    """Return whether the spec has an affected format, and no limit of its own on dead letters."""
    return spec.source.corrected_in >= _VERSION and not any(isinstance(gate, MaxDeadLetters) for gate in spec.gates)


def applies(conn: Connection, spec: Pipeline, row: Transaction) -> bool:
    """Return whether an earlier decoder read the commit that `row` replaces or follows."""
    if not may_apply(spec) or row.releases is not None:
        return False
    version = _earlier_version(conn, spec.name, row.txid, is_replay=row.revision > 0).scalar()
    return version is not None and version < _VERSION


@Prebuilt
def _earlier_version(pipeline: Param, txid: Param, *, is_replay: bool) -> Executable:
    c = transactions.c
    earlier = (c.txid == txid, c.releases.is_(None)) if is_replay else (c.txid < txid, c.revision == 0)
    query = select(c.decoder_version).where(c.pipeline == pipeline, c.state == State.COMMITTED, *earlier)
    return query.order_by(c.txid.desc(), c.revision.desc()).limit(1)


def objection(conn: Connection, prepared: Prepared) -> Answer | None:
    """Return a gate's refusal if the epoch has dead letters for a reason that earlier decoders did not know."""
    sink, rows = prepared.written[DEAD_LETTERS]
    if not rows.count:
        return None
    error = delta.select_rows(rows, sink, "error").subquery().c.error
    count, reason = conn.execute(select(func.count(), func.min(error)).where(or_(*map(error.like, _NEW_ERRORS)))).one()
    why = (
        f"this release rejects {counted(count, 'record')} that earlier ones loaded ({reason}). Correct the spec, or "
        "accept the dead letters with gates=[MaxDeadLetters(…)]"
    )
    return {"yes": False, "why": why, "dead_letters": count} if count else None
