"""The kernel's commit, with the hooks of all features."""

from __future__ import annotations

from functools import partial

from sqlalchemy import Connection

from ratchet.features.announcements.hooks import Announcements
from ratchet.features.committers.committers import Committers
from ratchet.features.corrections.batches.results import Computed
from ratchet.features.corrections.commit import commit_revision, complete_erasures
from ratchet.features.delivery.deliver import Open, no_connections
from ratchet.features.delivery.direct import Logs
from ratchet.features.delivery.hooks import Delivery, UncheckedFiles
from ratchet.features.fields.hooks import FieldCounts
from ratchet.features.gaps.hooks import SinkGaps
from ratchet.features.indexes.hooks import build_indexes
from ratchet.features.kept.hooks import KeptManifest
from ratchet.features.mirrors.hooks import Mirrors
from ratchet.features.row_checks.hooks import TextOrders
from ratchet.features.times.hooks import ClosedPeriods
from ratchet.ledger.connection import Ledger
from ratchet.ledger.rows import PipelineState
from ratchet.ledger.work import Claim
from ratchet.protocol import commit as kernel
from ratchet.protocol.hooks import CommitHook, Committed
from ratchet.spec.pipeline import Pipeline


def commit_hooks(spec: Pipeline, delivery: CommitHook, *, is_revision: bool) -> tuple[CommitHook, ...]:
    """Return the hooks of a commit, in order."""
    gaps, mirrors, periods = SinkGaps(spec), Mirrors(spec), ClosedPeriods(spec)
    # A revision restates closed periods by the gaps as they were before it filled them.
    records = (periods, gaps, mirrors) if is_revision else (gaps, mirrors, periods)
    return (
        FieldCounts(spec),
        Committers(spec),
        *records,
        TextOrders(spec),
        KeptManifest(spec),
        Announcements(spec),
        delivery,
    )


def commit(
    ledger: Ledger,
    spec: Pipeline,
    claim: Claim,
    opens: Open = no_connections,
    logs: Logs | None = None,
    *,
    may_lag: bool = False,
    followers: Computed = (),
) -> Committed | kernel.Waits:
    """Commit a load or a revision, and deliver it to the destinations that `opens` opens.

    Unusable files of a direct sink abort the transaction, unless `logs` shows that Kafka has lost their records.
    With `may_lag`, the lake copies of keyed sinks can be left behind. `followers` are the rest of a replay's batch.
    """
    delivery = Delivery(spec, ledger, claim, opens, logs, may_lag=may_lag)
    return kernel.commit(
        ledger,
        spec,
        claim,
        apply=partial(commit_revision, followers=followers) if claim.revision else kernel.commit_in_turn,
        hooks=commit_hooks(spec, delivery, is_revision=bool(claim.revision)),
        after=(delivery.sweep, build_indexes, complete_erasures),
    )


def advance(conn: Connection, spec: Pipeline, state: PipelineState) -> kernel.Advanced:
    """Move the head as far as possible without a claim. The caller holds the commit lock."""
    return kernel.advance(conn, spec, state, None, commit_hooks(spec, UncheckedFiles(spec), is_revision=False))


def move_on(ledger: Ledger, spec: Pipeline) -> kernel.Advanced:
    return kernel.move_on(ledger, spec, commit_hooks(spec, UncheckedFiles(spec), is_revision=False))
