"""Checks a replay or release for lost values without Spark."""

from __future__ import annotations

from collections.abc import Callable, Mapping

import pyarrow as pa

from ratchet.errors import ReplayLoss
from ratchet.ledger.work import SliceWork
from ratchet.spark.execution.intake import Intake
from ratchet.spark.losses import report
from ratchet.spark.servers import Servers
from ratchet.spec.pipeline import Pipeline
from ratchet.values.endpoint import Endpoint


def check_losses(
    spec: Pipeline,
    work: SliceWork,
    records: pa.RecordBatch,
    endpoints: Mapping[str, Endpoint],
    warn: Callable[[str], None] | None = None,
) -> None:
    """Raise ReplayLoss if a Spark job would. The records must have their real partitions and offsets.

    If the change is probably intended, `warn` is called instead. It also receives the job's warnings.
    """
    if work.baseline is None:
        return
    tally = Intake.of(spec, work.topics, Servers({}, endpoints), None).for_work(work).tally(iter([records]))
    if warn:
        for message in tally.warnings:
            warn(message)
    if losses := report.confirmed(work, tally.losses, tally.drift):
        message = report.describe(work, losses)
        if not (warn and all(each.has_both_fields for each in losses)):
            raise ReplayLoss(message)
        warn(f"Outside the sandbox, this stops with {ReplayLoss.code}: {message}. In a test, pass accept_loss=True.")
