"""`verify --recompute` on a sandbox, without Spark."""

from ratchet.operate.verify import recompute
from ratchet.sinks.checksum import MODULUS, batch_checksum
from ratchet.sinks.encoding.forms import normalize
from ratchet.sinks.lookup import sink_of
from tests.ledger.outputs import sandbox_outputs


def recomputed(box):
    def run(works):
        (work,) = works
        sums = {}
        for name, table in sandbox_outputs(box, work).items():
            sink = sink_of(box.spec, name)
            table = sink.combine(normalize(table, sink.needed)[0]).select([column.name for column in sink.written])
            sums[name] = len(table), sum(batch_checksum(sink.written, batch) for batch in table.to_batches()) % MODULUS
        return sums

    return recompute(box._ledger, box.spec, run)
