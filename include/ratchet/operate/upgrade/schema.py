"""Applies the ledger's pending revisions, and gives new tables the owner and roles of the others."""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable
from contextlib import contextmanager
from functools import partial
from pathlib import Path

from alembic import command
from alembic.config import Config
from sqlalchemy import ColumnElement, Connection, exists, func, select, text, true, update

from ratchet.ledger import migrations
from ratchet.ledger.database.replication import set_missing_identities
from ratchet.ledger.migrations import BASELINE, FORMAT_1, HEAD, REVISIONS
from ratchet.ledger.rows import Transaction
from ratchet.ledger.schema import SCHEMA, dead_letters, metadata, prunes, roles, transactions
from ratchet.ledger.states import State
from ratchet.ledger.transactions import is_in, is_unfinished, move
from ratchet.operate.deletion.prune import border_after
from ratchet.operate.roles import APPEND_ONLY, HIDDEN_FROM_READERS, RIGHTS, check_owner, hide_records
from ratchet.operate.upgrade.format1 import ledger as format1
from ratchet.operate.upgrade.format1.replacement import execute, grant, grantees


def upgrade_schema(conn: Connection, before: str | None, who: str, say: Callable[[str], None]) -> None:
    """Apply the revisions after `before`, in the caller's database transaction."""
    config = Config()
    config.set_main_option("script_location", str(Path(migrations.__file__).parent).replace("%", "%%"))
    config.attributes["connection"] = conn
    if before is None:
        command.upgrade(config, HEAD)
        return
    check_owner(conn, "can upgrade its schema")
    # Waits for the transactions that have passed migrations.GUARD. Later ones wait here, and see the new revision.
    conn.execute(text("lock table ratchet.alembic_version"))
    if before == FORMAT_1:
        format1.convert(conn, partial(command.upgrade, config, BASELINE), say)
    pending = REVISIONS[REVISIONS.index(BASELINE if before == FORMAT_1 else before) + 1 :]
    with inheriting_privileges(conn):
        for number, revision in enumerate(pending, 1):
            say(f"ledger: applying revision {revision} ({number} of {len(pending)})")
            set_missing_identities(conn)
            command.upgrade(config, revision)
    if before == FORMAT_1:
        # The conversion has dropped their staging tables.
        _abort(conn, true(), "the ledger was upgraded from format 1", who, say)
        conn.execute(update(transactions).where(is_unfinished()).values(claim_ended=True))
    elif "0028_pending_upgrades" in pending:
        # Earlier releases let such a replay turn loaded records into dead letters.
        t, old = transactions.c, transactions.alias().c
        is_lenient = exists().where(old.pipeline == t.pipeline, old.txid == t.txid, old.decoder_version < 4)
        _abort(conn, (t.revision > 0) & t.releases.is_(None) & is_lenient, "the replay must be checked again", who, say)
    if "0028_pending_upgrades" in pending:
        _hide_records_from_readers(conn, say)
    if "0030_change_tables" in pending:
        grant(conn, (SCHEMA, "targets"), RIGHTS["targets"], format1.pipeline_roles(conn))
    if "0031_exact_corrections" in pending:
        _name_whole_transactions(conn, say)
    _correct_prune_borders(conn)


def _abort(conn: Connection, which: ColumnElement[bool], why: str, who: str, say: Callable[[str], None]) -> None:
    """Let the next runs process unfinished work again. This counts no failure, and lifts no halt."""
    query = select(transactions).where(is_in(State.OPEN, State.PREPARED), which).order_by(*transactions.primary_key)
    for row in Transaction.all(conn.execute(query)):
        say(f"{row.pipeline}: {row} is {row.state}; its records must be read from Kafka again")
        move(conn, row, State.ABORTED, who=who, why=why, reason=row.reason or why)


def _hide_records_from_readers(conn: Connection, say: Callable[[str], None]) -> None:
    """Earlier releases granted the reader role every column of dead letters."""
    remembered = conn.scalars(select(roles.c.role).where(roles.c.is_reader))
    readers = _readers(conn, _owners(conn)).union(remembered) - format1.pipeline_roles(conn)
    for role in sorted(filter(None, readers & grantees(conn, (SCHEMA, dead_letters.name), "SELECT"))):
        hide_records(conn, role)
        say(f"role {role} can no longer read the key, value and headers of dead letters")


def _name_whole_transactions(conn: Connection, say: Callable[[str], None]) -> None:
    """Earlier releases did not store the rows of single records for keyed sinks."""
    t = transactions.c
    query = select(t.pipeline, func.max(t.txid)).where(t.state == State.COMMITTED).group_by(t.pipeline)
    for name, last in conn.execute(query.order_by(t.pipeline)).all():
        say(
            f"{name}: with an Upsert or Accumulate, each transaction up to {last} needs one replay by txid "
            "before a replay by date or an erasure can correct a part of it"
        )


def _correct_prune_borders(conn: Connection) -> None:
    """Earlier releases could choose a border at which a prune never finishes."""
    for row in conn.execute(select(prunes).where(prunes.c.finished_at.is_(None))).all():
        conn.execute(
            update(prunes).where(prunes.c.id == row.id).values(border_after(conn, row.pipeline, row.last_txid))
        )


@contextmanager
def inheriting_privileges(conn: Connection) -> Generator[None]:
    """Grant access to the tables that the block creates, so that an upgrade needs no role options.

    A role counts as a reader only if it could read the whole ledger before.
    """
    before = _owners(conn)
    yield
    readers = _readers(conn, before)
    for name in _owners(conn).keys() - before.keys():
        execute(conn, "alter table {} owner to {}", (SCHEMA, name), (before["pipelines"],))
        grant(conn, (SCHEMA, name), RIGHTS.get(name, APPEND_ONLY), format1.pipeline_roles(conn))
        if name not in HIDDEN_FROM_READERS:
            grant(conn, (SCHEMA, name), ("SELECT",), readers)


def _readers(conn: Connection, tables: Iterable[str]) -> set[str | None]:
    """Return the roles that can read all of these ledger tables, apart from those hidden from readers."""
    first, *others = (grantees(conn, (SCHEMA, name), "SELECT") for name in set(tables) - HIDDEN_FROM_READERS)
    return first.intersection(*others)


def _owners(conn: Connection) -> dict[str, str]:
    rows = execute(conn, "select tablename, tableowner from pg_tables where schemaname = {}", SCHEMA)
    return {name: owner for name, owner in rows if f"{SCHEMA}.{name}" in metadata.tables}
