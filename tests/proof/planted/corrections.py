"""Injected bugs in dated replays and erasures."""

from functools import partial

from tests.proof.planted.plant import plant

bug = partial(plant, layers=("corrections", "schedules"))

PLANTS = [
    bug(
        "half of a batch keeps its old rows",
        "sinks/append_only.py",
        "between(of.txid + 1, of.last_txid)",
        "between(of.txid + 1, (of.txid + of.last_txid) // 2)",
    ),
    bug(
        "a batch's rows are committed before its followers",
        "features/corrections/commit.py",
        "        batch.record(commit, hooks)",
        "        conn.exec_driver_sql('commit; begin')\n        batch.record(commit, hooks)",
    ),
    bug(
        "a follower that was requested again keeps its earlier result",
        "features/corrections/replays.py",
        "any(each.is_whole for each in stored)",
        "False",
    ),
    bug(
        "compaction passes a lagging copy",
        "features/retention/compact.py",
        "steps.delivered_until(conn, line)",
        "line.head",
    ),
    bug(
        "the runner-up of a replaced row stays in its chunk",
        "features/corrections/carry.py",
        "writer.write_chunk if may_win else writer.keep_chunk",
        "writer.keep_chunk",
    ),
    bug(
        "the rows that lose against another of their key are dropped",
        "sinks/chunks.py",
        "encode(sink, rows.filter(has_lost), None)",
        "None",
    ),
    bug(
        "an erasure marks the code as current",
        "protocol/owners.py",
        "    return sorted(result) or ",
        "    return [row.revision] * row.is_erasure or sorted(result) or ",
    ),
    bug(
        "a destination receives only the rows of a correction's own writers",
        "features/delivery/rows.py",
        "if row.is_partial and sink.name in (row.applied or {}):",
        "if False:",
    ),
    bug(
        "a damaged row is carried",
        "sinks/keyed.py",
        "if of.replaced is not None and of.committed is not None and self.has_positions:",
        "if False:",
    ),
    bug(
        "a dated replay processes the whole transaction",
        "features/corrections/revise.py",
        "if is_repair or not partly_selected(conn, spec, [txid], periods):",
        "if is_repair or periods:",
    ),
]
