"""Checks a replay for lost values without Spark."""

from __future__ import annotations

from collections.abc import Mapping

import pyarrow as pa

from ratchet.ledger.work import SliceWork
from ratchet.spark.intake import Intake
from ratchet.spark.losses import report
from ratchet.spark.servers import Servers
from ratchet.spark.tally import Tally
from ratchet.spec.pipeline import Pipeline
from ratchet.values.endpoint import Endpoint


def check_losses(spec: Pipeline, work: SliceWork, records: pa.RecordBatch, endpoints: Mapping[str, Endpoint]) -> None:
    """Raise ReplayLoss if a Spark job would. The records must have their real partitions and offsets."""
    if work.baseline is not None:
        tally, intake = Tally(), Intake.of(spec, work.topics, Servers({}, endpoints), None).for_work(work)
        for _ in intake.opened(iter([records]), tally):
            pass
        report.check(work, tally.losses, tally.drift)
