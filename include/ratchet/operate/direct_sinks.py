"""What `detach` and `attach` do in addition for a destination that has the only copy of its rows."""

from __future__ import annotations

from collections.abc import Collection

from sqlalchemy import Connection, func, select, update

from ratchet.destinations.port import Outside
from ratchet.errors import IllegalMove
from ratchet.ledger import steps
from ratchet.ledger.channel import notify
from ratchet.ledger.rows import DestinationRow, Line, Transaction
from ratchet.ledger.schema import events, pipelines
from ratchet.ledger.work import counted
from ratchet.operate.abandoned_commits import retired_with_commits
from ratchet.protocol.halt import command_for
from ratchet.protocol.pause import DETACHED
from ratchet.spec.pipeline import Pipeline

LOST = "lost"
"""The key under which an attach event lists the unpublished commits that it gave up."""


def pause(conn: Connection, line: Line, who: str) -> None:
    """Stop commits at the head, because their files would wait unpublished. The caller has the pipeline's lock."""
    values: dict[str, object] = {"paused_behind": line.head}
    if line.pause is None:
        values |= {"paused_by": who, "paused_why": DETACHED, "paused_at": func.clock_timestamp()}
    conn.execute(update(pipelines).where(pipelines.c.pipeline == line.pipeline).values(values))


def resume(conn: Connection, spec: Pipeline, line: Line) -> bool:
    """End a pause that `pause` began once all direct destinations are attached, and return whether it did."""
    if _detached(conn, spec) or retired_with_commits(conn, spec) or line.paused_why != DETACHED:
        return False
    cleared = dict.fromkeys(("paused_behind", "paused_by", "paused_why", "paused_at"))
    conn.execute(update(pipelines).where(pipelines.c.pipeline == line.pipeline).values(cleared))
    notify(conn, line.pipeline)
    return True


def check_all_attached(conn: Connection, spec: Pipeline) -> None:
    """Raise IllegalMove if the pipeline has to stay paused for a detached destination."""
    if detached := _detached(conn, spec):
        raise IllegalMove(
            f"{spec.name}: {detached[0]} is detached and has the only copy of its rows, so the pipeline cannot "
            f"continue without it; nothing was changed. Run `{command_for('attach', spec.name, detached[0])}`, or "
            "remove its sink from the spec."
        )


def _detached(conn: Connection, spec: Pipeline) -> list[str]:
    declared = {each.address for sink in spec.sinks if sink.is_direct for each in sink.destinations}
    known = steps.destinations_of(conn, spec.name)
    return [of.destination for of in known if of.destination in declared and not of.is_attached]


def transactions_named(txids: Collection[int]) -> str:
    """List the first few txids."""
    first = sorted(txids)[:10]
    more = f" and {len(txids) - len(first):,} more" if len(txids) > len(first) else ""
    return f"transaction{'s' if len(txids) > 1 else ''} {', '.join(map(str, first))}{more}"


def refuse_rebuild(of: DestinationRow) -> IllegalMove:
    """Return the error for `attach --anew`."""
    return IllegalMove(
        f"{of.pipeline}: {of.destination} has the only copy of its rows, so --anew would empty it; nothing was "
        "changed. Attach it with --from-here, and replay the transactions that `ratchet verify` then reports."
    )


def check_no_later_rows(outside: Outside, of: DestinationRow, head: int) -> None:
    """Raise IllegalMove if the destination has rows that a restored ledger would write a second time."""
    if later := sum(rows for txid, rows in outside.counted() or () if txid > head):
        raise IllegalMove(
            f"{of.pipeline}: {of.destination} has {counted(later, 'row')} with _txid > {head}, which this ledger "
            "has not committed and would write again; nothing was changed. Check that Kafka still has their records, "
            "delete those rows, and repeat the command."
        )


def as_lost(commits: list[Transaction], sink: str) -> list[dict[str, object]]:
    """Return the history's record of unpublished commits."""
    return [{"txid": row.txid, "revision": row.revision, "rows": (row.applied or {})[sink]["rows"]} for row in commits]


def accepted_losses(conn: Connection, of: DestinationRow) -> dict[int, int]:
    """Return the latest revision that an operator has given up, by txid."""
    c = events.c
    mine = c.pipeline == of.pipeline, c.move == "attach", c.detail["destination"].astext == of.destination
    recorded = conn.execute(select(c.detail[LOST]).where(*mine, c.detail.has_key(LOST)).order_by(c.id)).scalars()
    return {commit["txid"]: commit["revision"] for commits in recorded for commit in commits}
