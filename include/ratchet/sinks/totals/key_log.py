"""The groups that each commit has changed, which destinations have to receive."""

from __future__ import annotations

from collections.abc import Sequence

from sqlalchemy import BigInteger, Connection, FromClause, Insert, insert, literal, select

from ratchet.ledger.requests import among
from ratchet.sinks.totals.sink import Totals

COUNT = "logged_keys"
"""The number of log entries in a commit's result."""
Commit = tuple[int, int]
"""A txid and a revision."""
MIGRATION: Commit = (0, 0)
"""Only a commit can move a destination's marker, so the next one takes over the entries of a migration."""


def writer_of(commit: Commit) -> int:
    """Return the value of `_writer` that distinguishes a commit's entries from those of other revisions."""
    txid, revision = commit
    return txid * 1_000_000 + revision


def entries(totals: Totals, groups: FromClause, commit: Commit) -> Insert:
    """Return the statement that logs the keys of these groups."""
    tags = literal(commit[0], BigInteger), literal(writer_of(commit), BigInteger)
    return insert(totals.delta).from_select(totals.delta.c.keys(), select(*tags, *groups.c[*totals.key_names]))


def take_over(conn: Connection, totals: Totals, commit: Commit) -> int:
    """Assign the entries of migrations to a commit, and return their number."""
    # The pipeline role cannot update a delta table.
    log = totals.delta
    pending = log.delete().where(log.c._txid == MIGRATION[0]).returning(*log.c[*totals.key_names]).cte("_pending")
    return conn.execute(entries(totals, pending, commit).execution_options(preserve_rowcount=True)).rowcount


def forget_deleted(conn: Connection, totals: Totals, txids: Sequence[int]) -> None:
    """Delete all entries of the groups that these transactions have logged and that no longer exist."""
    log, keys = totals.delta, totals.key_names
    logged = select(*log.c[*keys]).where(among(log.c._txid, txids))
    deleted = logged.except_(select(*totals.target.c[*keys])).subquery("_deleted")
    # Totals with a destination have no null keys.
    conn.execute(log.delete().where(*(log.c[name] == deleted.c[name] for name in keys)))
