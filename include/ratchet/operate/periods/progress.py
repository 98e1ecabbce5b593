"""The state of a pipeline's periods, for `ratchet status` and the log."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from datetime import datetime, timedelta

from sqlalchemy import Connection, select

from ratchet.ledger.rows import PeriodState
from ratchet.ledger.schema import periods
from ratchet.ledger.work import utc
from ratchet.spec.periods import PERIODS_DAG

_SILENCE = timedelta(minutes=10)


@dataclass(frozen=True)
class PeriodProgress:
    """The periods before `closed_until` are closed. Those before `closing_until` wait for their records."""

    closed_until: datetime | None
    closing_until: datetime | None
    checked_at: datetime

    @classmethod
    def of(cls, state: PeriodState) -> PeriodProgress:
        return cls(state.closed_until, state.closing_until, state.checked_at)

    def describe(self, now: datetime) -> str:
        parts = [f"periods are closed until {utc(self.closed_until)}" if self.closed_until else "no period is closed"]
        if self.closing_until:
            parts.append(f"those until {utc(self.closing_until)} close once their records are committed and delivered")
        if now - self.checked_at > _SILENCE:
            parts.append(f"the DAG {PERIODS_DAG} has not checked them since {utc(self.checked_at)}")
        return "; ".join(parts)


def period_progress(conn: Connection, names: Collection[str]) -> dict[str, PeriodProgress]:
    """Return the progress of those pipelines that close periods."""
    query = select(periods).where(periods.c.pipeline.in_(names), periods.c.time_column.is_not(None))
    return {state.pipeline: PeriodProgress.of(state) for state in PeriodState.all(conn.execute(query))}
