"""The outbox of asset events.

A change is added in its own database transaction. A task takes it and emits an event, which Airflow stores only if that
task succeeds, so a later task confirms it. Until then it can be taken again: events are repeated, but never lost.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import date, datetime, timedelta

from sqlalchemy import ColumnElement, Connection, delete, exists, func, insert, or_, select, text, update

from ratchet.ledger.database.name_lists import is_one_of
from ratchet.ledger.schema import announcements, destinations, pipelines

CONFIRM_WITHIN = timedelta(minutes=1)
"""How long other runs leave a change to the run that has made or taken it."""
KEPT = timedelta(days=1)
"""How long the dates of a confirmed change remain, for the result of a LoadOperator."""
Dates = Collection[date] | None
"""The dates on which a sink's rows have changed. None means that any may have."""
_C = announcements.c
_FORGET_DATES = text("""
    update ratchet.announcements
    set dates = (select jsonb_object_agg(sink, cast('null' as jsonb)) from jsonb_object_keys(dates) sink)
    where pipeline = :pipeline
    and exists (select from jsonb_each(dates) entry where jsonb_typeof(entry.value) = 'array')
""")


@dataclass(frozen=True)
class Announcement:
    """A commit, or without a txid an erasure or a migration. `dates` has an entry for each sink that it concerns."""

    txid: int | None
    revision: int | None
    dates: Mapping[str, Sequence[str] | None]

    @property
    def commit(self) -> tuple[int, int]:
        return self.txid or 0, self.revision or 0


def add(
    conn: Connection, pipeline: str, dates: Mapping[str, Dates], txid: int | None = None, revision: int | None = None
) -> None:
    """Record a change. Call this after numbering it for delivery."""
    add_all(conn, pipeline, [(dates, txid, revision)])


def add_all(
    conn: Connection, pipeline: str, changes: Iterable[tuple[Mapping[str, Dates], int | None, int | None]]
) -> None:
    """Record the dates, txid and revision of several changes that are delivered together."""
    step = select(pipelines.c.step).where(pipelines.c.pipeline == pipeline).scalar_subquery()
    # A sink whose copy may lag has a row of its own, so that it does not hold up the others.
    d, rows = destinations.c, list[dict[str, object]]()
    lagging = conn.scalars(select(d.sink).where(d.pipeline == pipeline, d.lags_until.is_not(None)).distinct()).all()
    for dates, txid, revision in changes:
        stored = {sink: None if days is None else sorted(map(date.isoformat, days)) for sink, days in dates.items()}
        separate = [{sink: stored.pop(sink)} for sink in lagging if sink in stored]
        parts = (each for each in (*separate, stored) if each or not separate)
        rows += [{"dates": each, "txid": txid, "revision": revision} for each in parts]
    conn.execute(insert(announcements).values(pipeline=pipeline, step=step), rows)


def take(conn: Connection, pipeline: str, sender: str) -> list[Announcement]:
    """Return the delivered changes that are neither confirmed nor just being sent by another run."""
    available = select(_C.id).where(_C.pipeline == pipeline, _is_due(), or_(_is_free(), _C.sent_by == sender))
    taken = update(announcements).where(_C.pipeline == pipeline, _C.id.in_(available.with_for_update(skip_locked=True)))
    taken = taken.values(sent_by=sender, sent_at=func.clock_timestamp())
    return [Announcement(*row) for row in conn.execute(taken.returning(_C.txid, _C.revision, _C.dates))]


def confirm(conn: Connection, pipeline: str, sender: str) -> None:
    """Record that Airflow has stored the events of a sender, and delete old changes."""
    mine = _C.pipeline == pipeline
    # A row that another run is taking is that run's to confirm.
    sent = select(_C.id).where(mine, ~_C.confirmed, _C.sent_by == sender).with_for_update(skip_locked=True)
    conn.execute(update(announcements).where(mine, _C.id.in_(sent)).values(confirmed=True))
    old = select(_C.id).where(mine, _C.confirmed, _C.at < func.now() - KEPT).with_for_update(skip_locked=True)
    conn.execute(delete(announcements).where(mine, _C.id.in_(old)))


def forget_dates(conn: Connection, pipeline: str) -> None:
    """Make the stored dates unknown, because one could be the birthday of a person who is being erased."""
    conn.execute(_FORGET_DATES, {"pipeline": pipeline})


def neglected(conn: Connection, names: Sequence[str]) -> list[str]:
    """Return the pipelines with a change that no run has announced, longest waiting first."""
    is_left = or_(_C.txid.is_(None), _C.at < func.now() - CONFIRM_WITHIN)
    query = select(_C.pipeline).where(is_one_of(_C.pipeline, names), _is_due(), _is_free(), is_left)
    return list(conn.scalars(query.group_by(_C.pipeline).order_by(func.min(_C.at))))


def since(conn: Connection, pipeline: str, time: datetime) -> list[Announcement] | None:
    """Return all changes from a time on, or None if some may have been deleted."""
    if conn.scalar(select(func.now() - KEPT > time)):
        return None
    query = select(_C.txid, _C.revision, _C.dates).where(_C.pipeline == pipeline, _C.at >= time)
    return [Announcement(*row) for row in conn.execute(query)]


def dates_by_sink(changes: Iterable[Announcement]) -> dict[str, list[str] | None]:
    """Return the union of the changes' dates."""
    union: dict[str, set[str] | None] = {}
    for sink, days in (item for change in changes for item in change.dates.items()):
        earlier = union.get(sink, set[str]())
        union[sink] = None if earlier is None or days is None else earlier.union(days)
    return {sink: None if days is None else sorted(days) for sink, days in union.items()}


def _is_due() -> ColumnElement[bool]:
    d = destinations.c
    lacks = d.pipeline == _C.pipeline, d.detached_at.is_(None), d.step < _C.step
    return ~_C.confirmed & ~exists().where(*lacks, d.lags_until.is_(None) | _C.dates.has_key(d.sink))


def _is_free() -> ColumnElement[bool]:
    return or_(_C.sent_at.is_(None), _C.sent_at < func.now() - CONFIRM_WITHIN)
