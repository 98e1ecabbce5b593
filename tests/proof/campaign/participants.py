"""The committer of the pipeline `sent`, and the check of its table."""

from __future__ import annotations

import psycopg

from ratchet.participants import Batch


def count_changes(batch: Batch) -> None:
    """Keep running totals, which stay wrong after any lost or repeated effect."""
    batch.execute("create table if not exists sent_changes (rows bigint, counted bigint, firsts bigint)")
    rows, firsts = (len(batch.added(sink)) - len(batch.removed(sink)) for sink in ("sent_rows", "sent_first"))
    counted = sum(row["n"] for row in batch.added("sent_sums")) - sum(row["n"] for row in batch.removed("sent_sums"))
    batch.execute("insert into sent_changes values (%s, %s, %s)", [rows, counted, firsts])


def differences(conn: psycopg.Connection) -> list[str]:
    """Compare the committer's totals with the sinks in one snapshot."""
    if conn.execute("select to_regclass('sent_changes')").fetchone()[0] is None:
        return [] if conn.execute("select from sent_rows limit 1").fetchone() is None else ["it has no table"]
    totals = conn.execute(
        "select sum(rows) a, sum(counted) b, sum(firsts) c, (select count(*) from sent_rows) d, "
        "(select coalesce(sum(n), 0) from sent_sums) e, (select count(*) from sent_first) f from sent_changes"
    ).fetchone()
    kept, actual = tuple(totals)[:3], tuple(totals)[3:]
    return [] if kept == actual else [f"the committer's totals are {kept}, but the sinks have {actual}"]
