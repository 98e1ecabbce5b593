"""Computes the followers of a batch in a Sandbox, as a Spark job would."""

from collections import defaultdict
from contextlib import suppress

import pyarrow as pa

from ratchet.features.corrections.batches.results import Output
from ratchet.ledger.work import SinkVote
from ratchet.spark.execution.tally import Tally
from ratchet.spark.execution.vote import vote_of
from ratchet.spark.losses import report
from ratchet.spec.pipeline import DEAD_LETTERS
from ratchet.testing.run import in_test


def computing_in(box):
    """Return the `compute` of a Runner. It works at once, so that its results can become stale before their commit."""

    def compute(lead, works):
        outputs = {}
        with suppress(Exception):
            for work in works:
                outputs[work.token] = _output(box, work)
        return lambda: outputs

    return compute


@in_test()
def _output(box, work):
    tally, parts, (path, inputs) = Tally(), defaultdict(list), box._path(work)
    for name, rows in path.rows(iter([inputs]), tally):
        parts[name].append(rows)
    report.check(work, tally.losses, tally.drift)
    rows = {name: pa.concat_tables(tables, promote_options="default") for name, tables in parts.items()}
    return Output(rows, vote_of(box.spec, work, {DEAD_LETTERS: SinkVote((), 0, 0)}, tally, "a test"))
