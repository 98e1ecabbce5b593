"""The part of a transaction that more Spark cores do not shorten, with 10, 100 and 1,000 simulated writers.

Each writer is the real one, with 100 rows, but runs in this process and is not timed. The timed steps are begin, each
slice's try and vote, and the commit with its publication.
"""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Callable
from functools import partial
from typing import TypeVar

import numpy as np
import pyarrow as pa

from benchmarks.harness import lakes
from benchmarks.harness.bench import Bench, Figures, Work
from benchmarks.table import renew
from ratchet import Append, Json, Pipeline, Topic
from ratchet.ledger.connection import Ledger
from ratchet.ledger.topics import Topics
from ratchet.ledger.work import MOST_PARTS, OffsetRange, Run, SliceWork, Tag, Vote, divided
from ratchet.protocol import direct
from ratchet.protocol.begin import begin
from ratchet.protocol.begin_result import Begun
from ratchet.protocol.commit import Committed, commit
from ratchet.protocol.votes import cast_vote, take_try
from ratchet.sinks.lookup import sinks_of
from ratchet.sinks.writer import Into, Writer, Written, vote_for
from ratchet.source.offsets import TopicOffsets
from ratchet.spec.pipeline import DEAD_LETTERS

T = TypeVar("T")
WRITERS = (10, 100, 1_000)
ROWS = 100
COLUMNS = "id bigint"


class _Pipeline:
    """An empty pipeline with one sink of a kind."""

    def __init__(self, bench: Bench, ledger: Ledger, kind: str):
        folder, name = lakes.empty(bench.stack.home / "lakes"), f"bench_serial_{time.time_ns() // 10**6}"
        sink = Append(name, columns=COLUMNS, into=lakes.destination(kind, str(folder)) if kind in lakes.KINDS else None)
        self._spec = Pipeline(
            name=name,
            source=Topic(name, value=Json(COLUMNS)),
            sinks=[sink],
            max_records=max(WRITERS) * ROWS,
            slice_records=MOST_PARTS * ROWS,
        )
        self._ledger, self._opens, self._end = ledger, partial(lakes.open_in, folder), 0
        self._seconds = defaultdict[str, float](float)
        renew(bench.url, self._spec)

    def transaction(self, writers: int) -> dict[str, float]:
        """Commit a transaction with this many writers, and return the seconds of each step."""
        ledger, spec = self._ledger, self._spec
        self._end += writers * ROWS
        self._seconds.clear()
        offsets = TopicOffsets(Topics.one(spec.name, "bench"), {0: 0}, {0: self._end})
        run = Run(spec.name, f"until {self._end}")
        begun = self._timed("begin", lambda: begin(ledger, spec, run, lambda *_: offsets, lambda *_: True))
        assert isinstance(begun, Begun), begun
        stagings = direct.stagings(ledger, spec, self._opens)
        for part in begun.slices:
            work = self._timed("votes", partial(take_try, ledger, spec, begun.claim, part.number))
            assert isinstance(work, SliceWork), work
            into = Into(ledger.url, work.token, work.ranges, work.relations, work.source, stagings=stagings)
            written = vote_for(self._write(into, offsets) for (offsets,) in divided(work.ranges, ROWS))
            sinks = {spec.name: written, DEAD_LETTERS: vote_for(())}
            vote = Vote(written.rows, work.ranges, sinks, 0, {}, spec.code_hash, "bench", {})
            self._timed("votes", partial(cast_vote, ledger, spec, work.token, vote))
        outcome = self._timed("commit", lambda: commit(ledger, spec, begun.claim, self._opens))
        assert isinstance(outcome, Committed), outcome
        return dict(self._seconds)

    def _write(self, into: Into, part: OffsetRange) -> Written:
        sink, offsets = sinks_of(self._spec)[0], np.arange(part.from_offset, part.until_offset)
        zeros = np.zeros(len(offsets), np.int32)
        with Writer(into, Tag(0, 0), [sink]) as writer:
            writer.write(sink, pa.table({"id": offsets, "_partition": zeros, "_offset": offsets, "_n": zeros}))
            return writer.finish()[sink.name]

    def _timed(self, step: str, function: Callable[[], T]) -> T:
        started = time.monotonic()
        result = function()
        self._seconds[step] += time.monotonic() - started
        return result


def _measure(bench: Bench) -> Figures:
    figures: Figures = {}
    with Ledger(bench.url) as ledger:
        for kind in ("postgres", *lakes.KINDS):
            pipeline = _Pipeline(bench, ledger, kind)
            pipeline.transaction(1)
            for writers in [*bench.sizes(WRITERS)] * bench.runs:
                steps = pipeline.transaction(writers)
                bench.tell(
                    f"{kind}, {writers:,} writers: {', '.join(f'{step} {took:.3f} s' for step, took in steps.items())}"
                )
                figures.setdefault(f"{kind}, {writers:,} writers", []).append(sum(steps.values()))
    return figures


WORK = Work("Serial part of a transaction", frozenset({"postgres"}), _measure, ())
