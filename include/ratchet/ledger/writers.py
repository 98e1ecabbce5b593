"""Writers: which attempts of Spark tasks have rows in a sink, of transactions that are not committed.

A writer's rows and its row here appear and go in one database transaction, so that the ledger knows without a look at
rows which of them no vote names.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from secrets import randbits

from sqlalchemy import Connection, Executable, delete, insert, select, update

from ratchet.ledger.database.prebuilt import Param, Prebuilt
from ratchet.ledger.rows import Transaction, WriterRow
from ratchet.ledger.schema import DELTA_SCHEMA, writers
from ratchet.ledger.work import Relation, SliceToken, Tag

Spans = Mapping[int, tuple[int, int] | tuple[int, int, str]]
"""{partition: (first offset, last offset, optionally encoded gaps)} of what a writer has written."""


def new_number() -> int:
    """The number of a new writer, which its rows are to carry.

    It is random, and so never given again: a sequence gives a number once more where PostgreSQL was restored to an
    earlier state, or a standby was promoted without the last commits, and a vote of before would name other rows.
    """
    return randbits(63)


def register(
    conn: Connection, token: SliceToken, tag: Tag, sink: str, relation: Relation, number: int | None = None
) -> int:
    """Record a writer and return its number. A direct write passes the `number` that its files are named by."""
    schema, name = relation
    values = {
        "writer": number or new_number(),
        "pipeline": token.pipeline,
        "txid": token.txid,
        "revision": token.revision,
        "epoch": token.epoch,
        "slice": token.slice,
        "try_number": token.try_number,
        "nonce": token.nonce,
        "task_partition": tag.partition,
        "task_attempt": tag.attempt,
        "sink": sink,
        "schema": schema,
        "relation": name,
    }
    return _insert(conn, values=values).scalar_one()


@Prebuilt
def _insert() -> Executable:
    return insert(writers).returning(writers.c.writer)


def note(conn: Connection, writer: int, rows: int, spans: Spans | None, positions: bytes | None = None) -> None:
    """Say how many rows a writer has written, and which records they are of where that is known."""
    said = None if spans is None else {str(partition): list(span) for partition, span in spans.items()}
    _update(conn, writer, values={"rows": rows, "spans": said, "positions": positions})


@Prebuilt
def _update(writer: Param) -> Executable:
    return update(writers).where(writers.c.writer == writer)


def positions(conn: Connection, numbers: Sequence[int]) -> Sequence[bytes]:
    """Return the positions that the writers of a direct sink have registered."""
    mine = writers.c.writer.in_(numbers), writers.c.positions.is_not(None)
    return conn.execute(select(writers.c.positions).where(*mine)).scalars().all()


def registered(conn: Connection, numbers: Iterable[int]) -> dict[int, WriterRow]:
    """{number: the writer}, of those that there are."""
    found = _by_numbers(conn, list(numbers))
    return {row.writer: row for row in WriterRow.all(found)}


@Prebuilt
def _by_numbers(numbers: Param) -> Executable:
    return select(writers).where(writers.c.writer.in_(numbers))


def held(conn: Connection, numbers: Sequence[int]) -> frozenset[int]:
    """Those of these writers that there still are, locked in the order of their numbers."""
    query = select(writers.c.writer).where(writers.c.writer.in_(numbers)).order_by(writers.c.writer).with_for_update()
    return frozenset(conn.execute(query).scalars())


def forget_all(conn: Connection, row: Transaction) -> dict[int, Relation]:
    """Take the writers of a transaction's revision out of the ledger, since its rows are committed.

    Returns the table of each. Those that still have hidden rows stay until these are removed.
    """
    deleted = _delete_all(conn, row.pipeline, row.txid, row.revision, keeps_hidden=row.revision > 0)
    return {w.writer: (w.schema, w.relation) for w in deleted}


@Prebuilt
def _delete_all(pipeline: Param, txid: Param, revision: Param, *, keeps_hidden: bool) -> Executable:
    c = writers.c
    statement = delete(writers).where(c.pipeline == pipeline, c.txid == txid, c.revision == revision)
    if keeps_hidden:
        statement = statement.where(c.schema != DELTA_SCHEMA)
    return statement.returning(c.writer, c.schema, c.relation)


def forget(conn: Connection, numbers: Sequence[int]) -> None:
    """Take writers out of the ledger, whose rows are gone."""
    if numbers:
        conn.execute(delete(writers).where(writers.c.writer.in_(numbers)))
