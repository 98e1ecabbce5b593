"""The rows of a slice, from the product's record path and without writing them."""

from dataclasses import replace

from ratchet.spark.execution.intake import Intake
from ratchet.spark.execution.record_path import RecordPath
from ratchet.spark.execution.tally import Tally
from ratchet.spark.servers import Servers
from ratchet.testing.records import batch_of


def sandbox_outputs(box, work, tally=None):
    path, inputs = box._path(work)
    return path.tables(inputs, tally or Tally())


def outputs_of(spec, records, work, endpoints=None, tally=None, offsets=None):
    """Process these records in place of the slice's own, and so without the check for losses."""
    work = replace(work, baseline=None, schemas=None)
    intake = Intake.of(spec, work.topics, Servers({}, endpoints or {}), None).for_work(work)
    batch = batch_of(records, offsets, work.topics if spec.routes else None)
    return RecordPath.of(spec, intake, work).tables(batch, tally or Tally())
