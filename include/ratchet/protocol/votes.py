"""Tries and votes: who may work on a slice, and the durable word that its results are staged."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from secrets import randbits
from typing import Any

from psycopg.errors import UndefinedTable
from sqlalchemy import Connection, Executable, func, select, update
from sqlalchemy.exc import ProgrammingError

from ratchet.errors import Fenced, NotRevisable, OtherCode, RatchetError, Refused
from ratchet.ledger import history, migrations, row_chunks, topic_rows, writers
from ratchet.ledger.connection import Ledger
from ratchet.ledger.database.prebuilt import Param, Prebuilt
from ratchet.ledger.fence import check_try, read_slice
from ratchet.ledger.rows import SliceRow, Transaction, WriterRow
from ratchet.ledger.schema import slices
from ratchet.ledger.states import State
from ratchet.ledger.transactions import move, read_transaction
from ratchet.ledger.work import ChunkSum, Claim, Relation, SinkVote, SliceToken, SliceWork, Vote, counted
from ratchet.logs import progress_step
from ratchet.protocol import code_versions, deployments, skipping
from ratchet.protocol.failures import other_code
from ratchet.protocol.hooks import AttemptHook
from ratchet.protocol.offsets.generations import lineages, source_of
from ratchet.protocol.plan import read_ranges
from ratchet.protocol.prepare import Prepared, prepare_if_complete
from ratchet.sinks import delta, positions, stage
from ratchet.sinks.encoding.spans import are_disjoint, may_contain
from ratchet.sinks.lookup import sinks_of
from ratchet.sinks.port import Rows, Sink
from ratchet.spec.pipeline import DEAD_LETTERS, Pipeline

_GONE = "its written rows are missing"


class NoTry(StrEnum):
    """Why a slice needs no try."""

    VOTED = "voted"
    """It has voted, which is final in its epoch."""
    NOT_OPEN = "not_open"
    """Its transaction is no longer processed: it is prepared, or its epoch is over."""


@dataclass(frozen=True)
class NothingToDo:
    """The work on a slice is done, or not wanted any more; the message says which, and in what state it is."""

    reason: NoTry
    message: str


def take_try(
    ledger: Ledger, spec: Pipeline, claim: Claim, slice_number: int, hooks: Sequence[AttemptHook]
) -> SliceWork | NothingToDo:
    """A new try at a slice, for the run that holds the claim, where one is needed.

    Raises Fenced when another run holds the claim or it has ended, OtherCode when the code is not that of the epoch,
    TombstonesLost when a compacted topic is read too late.
    """
    with ledger.begin() as conn:
        row = read_transaction(conn, claim.pipeline, claim.txid, claim.revision, lock=True)
        where = f"{claim}, slice {slice_number}"
        if row.epoch != claim.epoch or row.claim != claim.number:
            raise Fenced(f"{claim.pipeline}: {where}: run {row.run_id} has taken over the transaction")
        if row.claim_ended and row.state == State.OPEN:
            raise Fenced(f"{claim.pipeline}: {where}: this run has already ended. Clear the run to retry it")
        if row.state != State.OPEN:
            return NothingToDo(NoTry.NOT_OPEN, f"{where}: nothing to do, the transaction is {row.state}")
        current = read_slice(conn, claim.pipeline, claim.txid, claim.epoch, slice_number)
        if current.voted_at is not None:
            return NothingToDo(
                NoTry.VOTED, f"{where}: nothing to do, attempt {current.try_number} already completed it"
            )
        migrations.check_pipeline(conn, claim.pipeline)
        late = _refusal(conn, row, None, hooks)
        if late:
            raise late
        code = deployments.code_hash(spec)
        if code == row.code_hash:
            return _next_try(conn, spec, row, current, hooks)
        other = other_code(conn, row, code, slice_number, current.try_number, took=False)
    raise OtherCode(f"{claim.pipeline}: {where}: {other}")


def load_work(ledger: Ledger, spec: Pipeline, token: SliceToken, hooks: Sequence[AttemptHook]) -> SliceWork:
    """The work of a try that was taken elsewhere; Fenced when a newer try has it, or it has voted.

    Raises OtherCode if this process has other code than the epoch.
    """
    with ledger.begin() as conn:
        row = read_transaction(conn, token.pipeline, token.txid, token.revision)
        current = read_slice(conn, token.pipeline, token.txid, token.epoch, token.slice)
        check_try(row, current, token)
        if spec.code_hash != row.code_hash:
            raise OtherCode(
                f"{token.pipeline}: {token}: this process has code version {spec.code_hash}, but processing started "
                f"with {row.code_hash}; nothing was changed. The next run will reprocess it with the deployed code"
            )
        return _work(conn, spec, row, current, hooks)


def work_of(conn: Connection, spec: Pipeline, row: Transaction, hooks: Sequence[AttemptHook]) -> list[SliceWork]:
    """Each slice of the row's epoch as its job has it, or had it; its stages may be gone."""
    found = conn.execute(
        select(slices)
        .where(slices.c.pipeline == row.pipeline, slices.c.txid == row.txid, slices.c.epoch == row.epoch)
        .order_by(slices.c.slice)
    )
    return [_work(conn, spec, row, part, hooks) for part in SliceRow.all(found)]


@dataclass(frozen=True)
class Cast:
    """What became of a vote; `prepared` is what it has completed, if it was the last one of its epoch."""

    token: SliceToken
    is_repeated: bool = False
    """It was there already, by the same try."""
    prepared: Prepared | None = None

    def __str__(self) -> str:
        if self.is_repeated:
            return f"{self.token}: its result was already recorded"
        return f"{self.prepared.row}: {self.prepared}" if self.prepared else f"{self.token}: done"


def cast_vote(ledger: Ledger, spec: Pipeline, token: SliceToken, vote: Vote, hooks: Sequence[AttemptHook]) -> Cast:
    """Make the slice's results final; the last vote of the epoch moves the transaction to PREPARED.

    The same vote of the same try repeated is success. Raises Fenced for any other late vote, OtherCode when the code is
    not that of the epoch, TombstonesLost when a compacted topic was read too late, and Refused, with the transaction
    aborted, when what is written breaks a rule. A revision of a compacted topic that lacks records is given up by the
    last vote: NotRevisable.
    """
    with ledger.begin() as conn:
        # Step 1: what is written is what the vote says. Other tries are other writers, so no lock is needed.
        try:
            with conn.begin_nested():
                fault = _fault(conn, spec, token, vote, hooks)
        except ProgrammingError as error:
            if not isinstance(error.orig, UndefinedTable):
                raise
            # They were discarded in the midst of this, so the epoch is over: which the lock shows.
            fault = _GONE
        # Step 2: the transaction's lock, before counting, so that two last voters see each other.
        row = read_transaction(conn, token.pipeline, token.txid, token.revision, lock=True)
        current = read_slice(conn, token.pipeline, token.txid, token.epoch, token.slice)
        if current.voted_at is not None and _is_same(current, token, vote):
            return Cast(token, is_repeated=True)
        check_try(row, current, token)
        _check_ranges(current, token, vote)
        fault = stage.LOST if stage.is_lost(conn, sinks_of(spec), row) else fault
        other = given_up = late = None
        if vote.code_hash != row.code_hash:
            other = other_code(conn, row, vote.code_hash, token.slice, token.try_number, took=True)
        elif fault:
            move(conn, row, State.ABORTED, who=row.run_id, why=fault, reason=fault)
        elif not (late := _refusal(conn, row, vote, hooks)):
            # Step 3: the vote, only for the try that is still the highest.
            _write_vote(conn, row, token, vote)
            for hook in hooks:
                hook.record_vote(conn, row, vote)
            # Step 4: the last one prepares the transaction.
            prepared = prepare_if_complete(conn, row, hooks)
            if prepared is None or prepared.row.state == State.PREPARED:
                return Cast(token, prepared=prepared)
            given_up = prepared.row.reason
    if late:
        raise late
    if given_up:
        raise NotRevisable(
            f"{token.pipeline}: {token}: {given_up}; the replay was given up and the previous result remains"
        )
    if other:
        raise OtherCode(f"{token.pipeline}: {token}: {other}")
    raise Refused(f"{token.pipeline}: {token}: aborted, {fault}")


def vote_no(ledger: Ledger, token: SliceToken, reason: str, code: str | None = None, *, gives_up: bool = False) -> None:
    """A slice's word that its results cannot be: the transaction is ABORTED with the reason.

    Raises Fenced, as for any other vote, when the try is not the current one or has voted.
    """
    with ledger.begin() as conn:
        row = read_transaction(conn, token.pipeline, token.txid, token.revision, lock=True)
        current = read_slice(conn, token.pipeline, token.txid, token.epoch, token.slice)
        check_try(row, current, token)
        said = {"slice": token.slice, "try": token.try_number, **({"code": code} if code else {})}
        halt = {"halted_at": func.clock_timestamp()} if gives_up else {}
        move(conn, row, State.ABORTED, who=row.run_id, why=reason, detail=said, reason=reason, **halt)


Voted = tuple[int, int, dict[str, SinkVote]]
"""(slice, try, {sink: its part of the vote})."""


def read_votes(conn: Connection, pipeline: str, txid: int, epoch: int) -> list[Voted]:
    """Every vote of an epoch, in slice order."""
    rows = _votes(conn, pipeline, txid, epoch)
    return [
        (row.slice, row.try_number, {name: vote_from_json(said) for name, said in row.sinks.items()}) for row in rows
    ]


@Prebuilt
def _votes(pipeline: Param, txid: Param, epoch: Param) -> Executable:
    return (
        select(slices.c.slice, slices.c.try_number, slices.c.sinks)
        .where(slices.c.pipeline == pipeline, slices.c.txid == txid, slices.c.epoch == epoch)
        .where(slices.c.voted_at.is_not(None))
        .order_by(slices.c.slice)
    )


def vote_to_json(vote: SinkVote) -> dict[str, Any]:
    """The stored form of a sink's part of a vote; the checksum as text, since JSON numbers are not 64 bits wide."""
    lists = {"manifests": list(vote.manifests)} if vote.manifests else {}
    lists |= {name: list(pair) for name in ("chunks", "carried") if (pair := getattr(vote, name))}
    counts = {"rows": vote.rows, **({"duplicates": vote.duplicates} if vote.duplicates else {})}
    return {"writers": list(vote.writers), **counts, "checksum": str(vote.checksum), **lists}


def vote_from_json(said: Mapping[str, Any]) -> SinkVote:
    """The sink's part of a vote from its stored form."""
    chunks, carried = said.get("chunks") and ChunkSum(*said["chunks"]), said.get("carried") and tuple(said["carried"])
    manifests, duplicates = tuple(said.get("manifests", ())), said.get("duplicates", 0)
    return SinkVote(tuple(said["writers"]), said["rows"], int(said["checksum"]), manifests, chunks, carried, duplicates)


def _refusal(
    conn: Connection, row: Transaction, vote: Vote | None, hooks: Sequence[AttemptHook]
) -> RatchetError | None:
    return next(filter(None, (hook.refusal(conn, row, vote) for hook in hooks)), None)


def _next_try(
    conn: Connection, spec: Pipeline, row: Transaction, current: SliceRow, hooks: Sequence[AttemptHook]
) -> SliceWork:
    """Fence the tries before, and make the epoch's stages, once; the caller holds the transaction's lock."""
    found = _count_try(conn, row.pipeline, row.txid, row.epoch, current.slice, randbits(63))
    taken = SliceRow.one(found)
    code_versions.record_attempt(conn, spec, row, current.slice)
    stage.create(conn, sinks_of(spec), row)
    said = {"slice": taken.slice, "try": taken.try_number}
    history.record(conn, row, who=row.run_id, move="try", detail=said)
    for hook in hooks:
        row = hook.start(conn, row)
    return _work(conn, spec, row, taken, hooks)


@Prebuilt
def _count_try(pipeline: Param, txid: Param, epoch: Param, number: Param, nonce: Param) -> Executable:
    return (
        update(slices)
        .where(
            slices.c.pipeline == pipeline,
            slices.c.txid == txid,
            slices.c.epoch == epoch,
            slices.c.slice == number,
            slices.c.voted_at.is_(None),
        )
        .values(try_number=slices.c.try_number + 1, nonce=nonce, tried_at=func.clock_timestamp())
        .returning(slices)
    )


def _work(
    conn: Connection, spec: Pipeline, row: Transaction, current: SliceRow, hooks: Sequence[AttemptHook]
) -> SliceWork:
    source = source_of(conn, row.pipeline, row.txid)
    topics = topic_rows.of_source(conn, row.pipeline, source)
    work = SliceWork(
        token=SliceToken(
            row.pipeline, row.txid, row.epoch, current.slice, current.try_number, row.revision, current.nonce
        ),
        ranges=read_ranges(topics, current.ranges),
        relations=stage.relations(conn, sinks_of(spec), row),
        txn_time=row.txn_time,
        topics=topics,
        source=source,
        lineages=lineages(conn, row.pipeline, source),
        releases=row.releases,
        was_committed=row.revision > 0 or row.state == State.COMMITTED,
        ledger_url=conn.engine.url.render_as_string(hide_password=False),
        sink_starts=skipping.for_transaction(conn, spec, row.txid),
    )
    for hook in hooks:
        work = hook.describe(conn, row, work)
    return work


def rows_of(votes: Sequence[Voted], sink: str, relation: Relation, txid: int) -> Rows:
    """What the votes of a transaction name of one sink, and where it stands."""
    mine = [sinks[sink] for _, _, sinks in votes]
    named = tuple(writer for said in mine for writer in said.writers)
    return Rows(relation, txid, named, sum(said.rows for said in mine), sum(each.duplicates for each in mine))


def _check_ranges(current: SliceRow, token: SliceToken, vote: Vote) -> None:
    """Fenced where the job has worked on other ranges than the slice has; its results are those of other records."""
    given = sorted([r.partition, r.from_offset, r.until_offset] for r in vote.ranges)
    if given != sorted(map(list, current.ranges)):
        raise Fenced(
            f"{token.pipeline}: {token}, attempt {token.try_number}: the job read {', '.join(map(str, vote.ranges))}, "
            f"but the slice's ranges are {current.ranges}"
        )


def _fault(conn: Connection, spec: Pipeline, token: SliceToken, vote: Vote, hooks: Sequence[AttemptHook]) -> str | None:
    """What is wrong with what a try has written, in a line; None where it is as the vote says."""
    sinks = sinks_of(spec)
    if set(vote.sinks) != {sink.name for sink in sinks}:
        return f"the job reported different sinks than the spec declares: {', '.join(sorted(vote.sinks))}"
    row = read_transaction(conn, token.pipeline, token.txid, token.revision)
    relations = stage.relations(conn, sinks, row)
    if not set(vote.sinks) <= relations.keys():
        return _GONE
    for hook in hooks:
        if fault := hook.check_vote(conn, token, vote):
            return fault
    found = writers.registered(conn, [writer for said in vote.sinks.values() for writer in said.writers])
    rows: dict[str, Rows] = {}
    where = token.pipeline, token.txid
    for sink in sinks:
        said = vote.sinks[sink.name]
        rows[sink.name] = Rows(relations[sink.name], token.txid, said.writers, said.rows)
        with progress_step(f"validating the rows of sink {sink.name!r}"):
            fault = _writers_fault(said, sink.name, token, found)
            fault = fault or _rows_fault(conn, sink, rows[sink.name], vote, found)
        if sink.is_direct and len(set(said.manifests)) != len(said.writers):
            fault = fault or "the job did not report one manifest for each writer"
        if said.chunks and said.chunks.rows and row_chunks.written_by(conn, *where, said.writers) != said.chunks:
            fault = fault or "its stored row chunks do not match the vote"
        if fault:
            return f"{sink.name}: {fault}"
    for hook in hooks:
        if fault := hook.check_rows(conn, row, vote, rows):
            return fault
    return _overlap(conn, sinks, rows, found) if vote.dead_letters else None


def _writers_fault(said: SinkVote, sink: str, token: SliceToken, found: Mapping[int, WriterRow]) -> str | None:
    """Whether each writer that the vote names is one of this try, and they have written as much as it says."""
    mine = [found[writer] for writer in said.writers if writer in found]
    if len(mine) < len(said.writers):
        return _GONE
    if len(set(said.writers)) < len(said.writers):
        return "the job reported a writer twice"
    for writer in mine:
        of = (writer.txid, writer.revision, writer.epoch, writer.slice, writer.try_number, writer.nonce)
        if of != token.numbers or writer.sink != sink:
            return f"writer {writer.writer} does not belong to this attempt"
    written = sum(writer.rows for writer in mine)
    return (
        None
        if written == said.rows
        else f"{counted(written, 'row was', 'rows were')} written, but the job reported {said.rows:,}"
    )


def _rows_fault(conn: Connection, sink: Sink, rows: Rows, vote: Vote, found: Mapping[int, WriterRow]) -> str | None:
    """Whether rows are of this slice, and none is there twice: by the spans of their writers where those tell."""
    told = [found[writer].spans for writer in rows.writers]
    spans = [{int(p): (first, last) for p, (first, last, *_) in span.items()} for span in told if span is not None]
    if len(spans) < len(told) or not are_disjoint(spans):
        return sink.fault(conn, rows, vote.ranges)
    faults = [
        delta.range_fault(vote.ranges, partition, first, last)
        for span in spans
        for partition, (first, last) in span.items()
    ]
    return next((fault for fault in faults if fault), None)


def _overlap(
    conn: Connection, sinks: Sequence[Sink], rows: Mapping[str, Rows], found: Mapping[int, WriterRow]
) -> str | None:
    """A record that is both a row and a dead letter, in a line; None when there is none."""
    *others, dead = sinks
    offsets = positions.read_offsets(conn, delta.select_rows(rows[DEAD_LETTERS], dead, "_partition", "_offset"))

    def may_overlap(writer: int) -> bool:
        spans = found[writer].spans
        return spans is None or any(may_contain(offsets(int(partition)), *span) for partition, span in spans.items())

    for sink in others:
        # The gaps in the writers' spans usually cover all dead letters, and then no row has to be read.
        if sink.has_positions and any(map(may_overlap, rows[sink.name].writers)):
            with progress_step(f"comparing the rows of sink {sink.name!r} with the dead letters"):
                if sink.is_direct:
                    fault = positions.overlap(conn, rows[sink.name], offsets)
                else:
                    fault = delta.overlap(conn, sink, rows[sink.name], dead, rows[DEAD_LETTERS])
            if fault:
                return f"{sink.name}: {fault}"
    return None


def _write_vote(conn: Connection, row: Transaction, token: SliceToken, vote: Vote) -> None:
    written = _store_vote(
        conn, token.pipeline, token.txid, token.epoch, token.slice, token.try_number, values=columns_of(vote)
    )
    if written.rowcount != 1:
        raise Fenced(f"{token.pipeline}: {token}: a newer attempt has taken over the slice")
    history.record(conn, row, who=vote.application_id, move="vote", detail=detail_of(token, vote))


def detail_of(token: SliceToken, vote: Vote) -> dict[str, Any]:
    """Return what the history stores of a vote."""
    sinks = {name: {"rows": s.rows, "checksum": str(s.checksum)} for name, s in vote.sinks.items()}
    said = {"slice": token.slice, "try": token.try_number, "records": vote.records, "sinks": sinks}
    warnings = {"warnings": list(vote.warnings)} if vote.warnings else {}
    return said | warnings


@Prebuilt
def _store_vote(pipeline: Param, txid: Param, epoch: Param, number: Param, try_number: Param) -> Executable:
    return (
        update(slices)
        .where(
            slices.c.pipeline == pipeline,
            slices.c.txid == txid,
            slices.c.epoch == epoch,
            slices.c.slice == number,
            slices.c.try_number == try_number,
            slices.c.voted_at.is_(None),
        )
        .values(voted_at=func.clock_timestamp())
    )


def columns_of(vote: Vote) -> dict[str, Any]:
    """Return the values that a vote sets in its slice's row."""
    return {
        "records": vote.records,
        "dead_letters": vote.dead_letters,
        "sinks": {name: vote_to_json(said) for name, said in vote.sinks.items()},
        "reached": {str(partition): position for partition, position in vote.reached.items()},
        "seconds": vote.seconds,
        "application_id": vote.application_id,
        "absent": None if vote.absent is None else [[a.column, a.field, list(a.nearest)] for a in vote.absent],
        "drift": list(vote.drift),
        "sightings": list(vote.sightings) or None,
        "field_history": vote.field_history or None,
        "cut": vote.cut,
        "cores": vote.cores,
        "earliest": vote.earliest,
        "latest": vote.latest,
        "event_times": vote.event_times,
        "kept": vote.kept and vote.kept.to_json(),
        "selected": None if vote.selected is None else vote.selected.encode(),
    }


def _is_same(current: SliceRow, token: SliceToken, vote: Vote) -> bool:
    said = columns_of(vote)
    return current.try_number == token.try_number and current.sinks == said["sinks"]
