"""The registry schemas of transactions with kept records, in the form of `ratchet.values.kept_schemas`.

A vote stores the schemas that its slice fetched. Other epochs see them only after the commit, so a failed attempt with
the wrong registry has no lasting effect. A pipeline stores each distinct schema once.
"""

from __future__ import annotations

from collections.abc import Mapping
from hashlib import sha256

from sqlalchemy import Connection, func, select
from sqlalchemy.dialects.postgresql import insert

from ratchet.errors import KeptRecordsDamaged
from ratchet.ledger.rows import Transaction
from ratchet.ledger.schema import kept_schema_ids, kept_schemas, transactions
from ratchet.ledger.states import State
from ratchet.values.kept_schemas import additions, is_missing


def read(conn: Connection, pipeline: str, txid: int, epoch: int | None = None) -> dict[str, str]:
    """Return the answers of a transaction's committed epochs, and of an unfinished `epoch`."""
    i, t = kept_schema_ids.c, transactions.c
    committed = select(t.epoch).where(t.pipeline == pipeline, t.txid == txid, t.state == State.COMMITTED)
    query = select(i.schema_id, i.digest, func.coalesce(kept_schemas.c.definition, i.error))
    query = query.select_from(kept_schema_ids.outerjoin(kept_schemas))
    query = query.where(i.pipeline == pipeline, i.txid == txid, i.epoch.in_(committed) | (i.epoch == epoch))
    answers: dict[str, str] = {}
    # A schema that a release found replaces the error.
    for key, digest, answer in conn.execute(query.order_by(i.digest.is_not(None), i.epoch)):
        if digest and digest != _digest(answer or ""):
            raise KeptRecordsDamaged(
                f"{pipeline}: transaction {txid}: the kept schema {key} is damaged; the previous result remains. "
                "Restore ratchet.kept_schemas from a backup."
            )
        answers[key] = answer
    return answers


def store(conn: Connection, row: Transaction, answers: Mapping[str, str]) -> None:
    """Add answers to the epoch of `row`. Raises IncompleteRead if it has another schema for one of the ids."""
    if not answers or not (new := additions(read(conn, row.pipeline, row.txid, row.epoch), answers)):
        return
    digests = {answer: _digest(answer) for answer in sorted(new.values()) if not is_missing(answer)}
    for definition, digest in digests.items():
        schema = insert(kept_schemas).values(pipeline=row.pipeline, digest=digest, definition=definition)
        conn.execute(schema.on_conflict_do_nothing())
    owner = {"pipeline": row.pipeline, "txid": row.txid, "revision": row.revision, "epoch": row.epoch}
    ids = [
        owner | {"schema_id": key, "digest": digests.get(answer), "error": None if answer in digests else answer}
        for key, answer in new.items()
    ]
    statement = insert(kept_schema_ids)
    found = {"digest": statement.excluded.digest, "error": statement.excluded.error}
    conn.execute(statement.on_conflict_do_update(index_elements=kept_schema_ids.primary_key, set_=found), ids)


def delete(conn: Connection, pipeline: str, txid: int) -> None:
    """Delete a transaction's answers. The schemas stay until the pipeline is dropped, because votes share them."""
    conn.execute(kept_schema_ids.delete().where(kept_schema_ids.c.pipeline == pipeline, kept_schema_ids.c.txid == txid))


def _digest(definition: str) -> bytes:
    return sha256(definition.encode()).digest()
