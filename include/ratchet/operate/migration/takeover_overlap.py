"""Warns of sinks that count a record twice if the job that a pipeline replaces has written it too.

A job that crashes has usually written records beyond its committed offsets. Its consumer group looks the same as after
an orderly stop, so the overlap itself cannot be seen.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from sqlalchemy import Connection

from ratchet.ledger.transactions import read_line
from ratchet.protocol.offsets.groups import listed
from ratchet.protocol.offsets.start import read_start
from ratchet.sinks.accumulate import Accumulate
from ratchet.sinks.append import Append
from ratchet.spec.consumer_group import ConsumerGroup
from ratchet.spec.pipeline import Pipeline


class Overlap(NamedTuple):
    problem: str
    remedy: str

    def __str__(self) -> str:
        return f"{self.problem}. {self.remedy}"


def overlaps(conn: Connection, spec: Pipeline) -> Iterator[Overlap]:
    """Yield a warning for each way in which the earlier job's output meets the pipeline's."""
    for branch in spec.branches:
        source, sinks = branch.source, branch.sinks
        if not isinstance(source.begin, ConsumerGroup):
            continue
        line = read_line(conn, spec.name)
        cause = f"if the job of consumer group {source.begin.name!r} crashed, it wrote records beyond its offsets"
        if line is None or (spec.routes and source.title not in line.topics.names):
            if tables := [repr(sink.name) for sink in sinks if isinstance(sink, Append) and sink.existing]:
                yield Overlap(
                    f"{cause}, which the pipeline would append to the existing table of {listed(tables)} again",
                    "Restart that job and stop it normally before the first run, or load a new table.",
                )
        elif not spec.routes:
            start = read_start(conn, line)
            added = [name for name in source.names if name not in {line.topics.name(p) for p in start.starts}]
            counting = [repr(sink.name) for sink in sinks if _counts_every_record(sink)]
            if added and counting and start.rule == source.rule:
                yield Overlap(
                    f"{cause}; if {listed(added)} holds its output, those count twice in {listed(counting)}",
                    "Leave the rows that the pipeline has loaded out of that topic, or load the records into a First "
                    "with their id as its key and total that with Accumulate(of=…).",
                )


def _counts_every_record(sink: object) -> bool:
    return isinstance(sink, Append) or (isinstance(sink, Accumulate) and sink.adds_up_records)
