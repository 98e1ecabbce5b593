"""The vote checks a direct sink's positions, although PostgreSQL has none of its rows."""

from __future__ import annotations

import random
from dataclasses import replace

import pytest

from ratchet.errors import Refused
from ratchet.operate.replays import release
from ratchet.sinks.writer import Written, vote_for
from tests.ledger.destinations.direct import DirectPipeline, first, rows_of
from tests.ledger.staging import a_try, positions

pytestmark = [pytest.mark.invariant("I1"), pytest.mark.parametrize("home", ["files"], indirect=True)]


def vote_in_parts(pipeline: DirectPipeline, work, parts: list[list[dict]], letters=()) -> None:
    """Write each part as a task of its own, and the dead letters as another."""
    into = pipeline.into(work)
    reports = [pipeline.write(into, part, batch_rows=3) for part in parts] + [pipeline.write(into, [], letters)]
    sinks = {
        name: vote_for(
            Written(*vote.writers, vote.rows, vote.checksum, *vote.manifests)
            for report in reports
            if (vote := report[name]).rows
        )
        for name in reports[0]
    }
    pipeline.vote(work, sinks)


@pytest.mark.slow
@pytest.mark.all(except_first=True)
@pytest.mark.parametrize("seed", range(4))
def test_vote_checks_positions_of_shuffled_rows(pipeline: DirectPipeline, monkeypatch, seed):
    monkeypatch.setattr("ratchet.sinks.writer.BUFFER_ROWS", 1 + 2 * seed)
    pipeline.settings = {"slice_records": 20}
    dice = random.Random(seed)
    for fault in ("duplicate", "both a row and a dead letter", None):
        begun = pipeline.begin()
        work = a_try(pipeline.ledger, begun, 0, pipeline.spec)
        letters = dice.sample(positions(work), 4)
        rows = rows_of(
            positions(work),
            lambda *at, dead=letters: None if at in dead else first(*at) * dice.randrange(1, 2 + seed % 2),
        )
        culprit = dice.choice(rows)
        if fault == "duplicate":
            rows.append(culprit)
        elif fault:
            letters.append((culprit["_partition"], culprit["_offset"]))
        dice.shuffle(rows)
        if fault is None:
            vote_in_parts(pipeline, work, [rows[::2], rows[1::2]], letters)
            pipeline.commit(begun)
            assert len(pipeline.rows()) == len(rows) and pipeline.faults() == []
        else:
            with pytest.raises(
                Refused, match=f"partition {culprit['_partition']}, offset {culprit['_offset']} .*{fault}"
            ):
                vote_in_parts(pipeline, work, [rows[::2], rows[1::2]], letters)
            with pytest.raises(Refused):
                pipeline.commit(begun)


@pytest.mark.slow
def test_release_cannot_duplicate_a_record(pipeline: DirectPipeline):
    pipeline.log.stable = {0: 10, 1: 10}
    pipeline.run(lambda partition, offset: None if offset in (2, 3, 5) else first(partition, offset))
    release.ask(pipeline.ledger, pipeline.spec, None, None, "", "a test", "me")
    work = a_try(pipeline.ledger, pipeline.begin(), 0, pipeline.spec)
    with pytest.raises(Refused, match="partition 0, offset 4 is not among the dead letters"):
        vote_in_parts(pipeline, work, [rows_of([(0, offset) for offset in range(2, 6)], first)])


@pytest.mark.slow
def test_a_vote_needs_a_manifest_for_each_writer(pipeline: DirectPipeline):
    work = a_try(pipeline.ledger, pipeline.begin(), 0, pipeline.spec)
    sinks = pipeline.write(pipeline.into(work), rows_of(positions(work), first))
    with pytest.raises(Refused, match="one manifest for each writer"):
        pipeline.vote(work, {**sinks, "rows": replace(sinks["rows"], manifests=())})
