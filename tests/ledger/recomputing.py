"""`verify --recompute` on a sandbox, without Spark."""

from ratchet.operate.verify import recompute
from ratchet.sinks.checksum import MODULUS, batch_checksum
from ratchet.sinks.encoding.forms import normalize
from ratchet.sinks.lookup import sink_of
from ratchet.spark.execution.tally import Tally
from ratchet.testing.run import outputs_of


def recomputed(box):
    def run(works):
        (work,) = works
        records, sums = box._read(work, Tally()), {}
        for name, table in outputs_of(box.spec, records, work.txn_time, None, {}, None, work).items():
            sink = sink_of(box.spec, name)
            table = sink.combine(normalize(table, sink.needed)[0]).select([column.name for column in sink.written])
            sums[name] = len(table), sum(batch_checksum(sink.written, batch) for batch in table.to_batches()) % MODULUS
        return sums

    return recompute(box._ledger, box.spec, run)
