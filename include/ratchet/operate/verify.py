"""verify: whether the sinks hold exactly what the ledger says that was voted and committed."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import groupby

from sqlalchemy import Connection, exists, literal_column, select

from ratchet.errors import GONE, BadRow, KeptRecordsDamaged, SettingsError
from ratchet.features.attempts import work_of
from ratchet.features.delivery.deliver import Open, deliver_lagging, no_connections
from ratchet.features.gaps import sink_gaps
from ratchet.ledger import history, lags, migrations, steps
from ratchet.ledger.connection import Ledger
from ratchet.ledger.faults import Faults
from ratchet.ledger.records import record_erasures
from ratchet.ledger.rows import PipelineState as Line
from ratchet.ledger.rows import Prune, Transaction
from ratchet.ledger.schema import ranges, sources, transactions
from ratchet.ledger.states import State
from ratchet.ledger.transactions import is_owner, read_line
from ratchet.ledger.work import SliceWork, counted, name_of
from ratchet.operate.deletion.prune import newest as newest_prune
from ratchet.operate.delivery import undelivered_totals
from ratchet.operate.delivery.direct_sinks import transactions_named
from ratchet.operate.delivery.skip_row import verify_skips
from ratchet.operate.user_code import verify_committers
from ratchet.operate.verification import omissions as verify_omissions
from ratchet.operate.verification.chunks import verify_chunks
from ratchet.operate.verification.direct import verify_direct
from ratchet.operate.verification.gaps import verify_gaps
from ratchet.operate.verification.kept import verify_kept
from ratchet.operate.verification.limits import changed_checks
from ratchet.operate.verification.masking import masked_sum
from ratchet.protocol import code_versions
from ratchet.protocol.applied import are_applied, last_committed, voted
from ratchet.sinks import erasures, retention
from ratchet.sinks.lookup import sinks_of, totals_of
from ratchet.sinks.port import Check, Sink, Stretch
from ratchet.spec.pipeline import DEAD_LETTERS, Pipeline
from ratchet.spec.source import DECODER_VERSION
from ratchet.values.endpoint import Endpoint

Say = Callable[[str], None]
"""Told how far a check has come, in a line."""
NOTHING = (0, 0)
"""Rows and checksum of a sink to which a slice gives nothing."""
_STRETCH = 1_000_000
"""The rows of so many transactions are read in one pass, with some bytes in memory for each transaction."""
_AT_A_TIME = 2_000
"""So many rows of the ledger are in memory when all are read."""
_TOLD_EVERY = 100_000
_RECOMPUTED_AT_ONCE = 100
"""The work of so many transactions is read before they are recomputed."""


def verify(
    ledger: Ledger, spec: Pipeline, since: int = 1, say: Say = lambda _: None, opens: Open | None = no_connections
) -> list[Check]:
    """Hold a pipeline's history, ranges, sinks and dead letters against the ledger, in one snapshot.

    1. The history chain.
    2. Tiling: each partition's ranges follow one another, every txid has some, and those of a later source come later.
    3. Txids: every row of a sink carries one that is committed.
    4. Append and dead letters: for each transaction, the rows and the checksum that its slices voted for.
    5. Keyed sinks: each delta is the one that was applied, and the state is the fold of the deltas.
    6. Direct sinks, after the snapshot: the same as 3 and 4 in the destination, which `opens` opens, if given.

    Of transactions before `since`, and of those that are pruned, nothing is looked at; the first check says so. What
    follows them is held against their last commit's hash and where their ranges end. `say` is told of progress. Deltas
    that are merged into the base are checked by their fold alone. Memory does not grow with what is checked.
    SettingsError where there is no transaction `since`.
    """
    if opens is not None:
        deliver_lagging(ledger, spec, opens)
    with ledger.snapshot() as conn:
        line = read_line(conn, spec.name)
        if line is None:
            return [Check("the pipeline is not in the ledger yet", 0, (), ("all sinks, because nothing has run",))]
        if since > max(line.last_txid, 1):
            raise SettingsError(f"{spec.name}: there is no transaction {since} yet; the last is {line.last_txid}")
        # The states of keys are all there, whatever is pruned.
        keys_since = since
        since, pruned = max(since, line.pruned + 1), newest_prune(conn, spec.name)
        # Of what is pruned only the record knows the last hash.
        is_next = pruned is not None and since == pruned.last_txid + 1
        before = pruned.last_commit if pruned and is_next else history.hash_before(conn, spec.name, since)
        migrations.check_pipeline(conn, spec.name)
        say(f"{spec.name}: history")
        events = history.count(conn, spec.name, since)
        checks = [
            _scope(conn, spec, line, since, pruned, before),
            Check("history", events, tuple(history.verify(conn, spec.name, since, before, say))),
            _tiling(conn, line, since, say),
        ]
        place = len(checks)
        checks += verify_committers(conn, spec, since)
        for sink in (each for each in sinks_of(spec) if not each.is_direct):
            say(f"{spec.name}: {sink.name}")
            checks.append(_txids(conn, sink, line, since))
            checks += _sink(conn, sink, line, since, keys_since, say)
        for totals in totals_of(spec):
            say(f"{spec.name}: {totals.name}")
            checks += [_txids(conn, totals, line, since), totals.verify_state(conn, since, last_committed(conn, line))]
        checks += verify_kept(conn, spec.name, since, say)
        checks += verify_chunks(conn, spec, line, since)
        checks += verify_gaps(conn, spec)
        # Last, so that a delivery that was in progress has had time to finish.
        checks[place:place] = _destinations(ledger, conn, spec, line, since)
    if opens is None:
        return checks
    direct = (sink for sink in sinks_of(spec) if sink.is_direct)
    return [*checks, *(verify_direct(ledger, spec, sink, opens, since, say) for sink in direct)]


def _scope(conn: Connection, spec: Pipeline, line: Line, since: int, pruned: Prune | None, before: str) -> Check:
    """What is looked at, and what is not."""
    recorded = pruned.last_txid if pruned else 0
    faults = () if line.pruned == recorded else (f"pruned up to {line.pruned}, but the prune log ends at {recorded}",)
    said = f"transactions {since} to {line.last_txid}"
    if since > 1:
        said += f"; 1 to {since - 1} are assumed correct" + (f", up to commit {before}" if before else "")
    if line.pruned:
        said += f"; 1 to {line.pruned} are pruned"
    for sink in sinks_of(spec):
        expired = retention.last_expired_txid(conn, line.pipeline, [sink.table])
        if expired >= since:
            said += f"; rows of {sink.name} have expired up to {expired}"
    return Check(said, line.last_txid - since + 1, faults, tuple(verify_omissions.by_ledger(conn, spec, line, since)))


def _destinations(ledger: Ledger, conn: Connection, spec: Pipeline, line: Line, since: int) -> Iterator[Check]:
    """That every commit since there are destinations is a step, and how far each destination has come."""
    known = steps.destinations_of(conn, line.pipeline)
    if not known:
        return
    faults = Faults()
    count, lost = steps.unnumbered(conn, line.pipeline)
    for txid, revision in lost:
        faults.add(f"{name_of(txid, revision)} is committed, but was never queued for delivery")
    for address in undelivered_totals.addresses(conn, spec):
        faults.add(undelivered_totals.describe(spec.name, address))
    with ledger.begin() as latest:
        current = [of for of in steps.destinations_of(latest, line.pipeline) if not lags.is_on_schedule(latest, of)]
    for of in current:
        if of.is_attached and of.step < line.step:
            rest = (
                "delivery was refused, see `ratchet status`" if of.refusal else "the maintenance DAG delivers the rest"
            )
            faults.add(f"{of.destination} is at sequence number {of.step} of {line.step}; {rest}")
    yield Check("steps of destinations", count, tuple(faults.lines))
    for of in known:
        yield from verify_skips(conn, line, of, since)


def recompute(
    ledger: Ledger,
    spec: Pipeline,
    run: Callable[[Sequence[SliceWork]], dict[str, tuple[int, int]]],
    since: int = 1,
    say: Say = lambda _: None,
    endpoints: Mapping[str, Endpoint] | None = None,
    on_skip: Callable[[set[int]], None] = lambda _: None,
    run_many: Callable[[Sequence[Sequence[SliceWork]]], Mapping[int, dict[str, tuple[int, int]]]] = lambda _: {},
) -> Check:
    """Hold what Kafka and today's transform give against what was committed, transaction by transaction.

    `run` reads and transforms the slices of one once more and gives {sink: (rows, checksum)}. `since` is the first
    txid. What was committed with other code, what is merged into a base, what has expired or was erased, and what Kafka
    no longer has, or has compacted, cannot be recomputed. `on_skip` receives those txids. `run_many` returns what
    `run` would, by txid, for as many transactions as it can do together.
    """
    with ledger.snapshot() as conn:
        line = read_line(conn, spec.name)
    faults = Faults()
    checked = 0
    omitted, gaps = defaultdict[str, set[int]](set), defaultdict[str, set[int]](set)
    since = max(since, line.pruned + 1 if line else 1)
    for first in range(since, line.last_txid + 1 if line else since, _RECOMPUTED_AT_ONCE):
        span = first, first + _RECOMPUTED_AT_ONCE - 1
        with ledger.snapshot() as conn:
            erased = record_erasures.outdated(conn, spec.name, *span)
            erased |= record_erasures.unreadable(conn, spec.name, *span)
            missing = sink_gaps.missing_txids(conn, spec, line) if line else {}
            c = transactions.c
            query = select(c.txid, c.revision).where(*are_applied(spec.name, *span), ~code_versions.is_current(spec))
            outdated = {(txid, revision) for txid, revision in conn.execute(query)}
        committed = _committed(ledger, spec, *span)
        stale = {part.txid for of, *_ in committed for part in of if (part.txid, part.revision) in outdated}
        ready = run_many([work for of, work, _ in committed if not (of[0].txid in stale or of[0].txid in erased)])
        for parts, work, kept in committed:
            if parts[0].txid in erased:
                omitted["records were erased"].add(parts[0].txid)
                continue
            where = f"transaction {parts[0].txid}"
            other = next((part.code_hash for part in parts if part.code_hash != spec.code_hash), None)
            if other or parts[0].txid in stale:
                code = f"code version {other}, not {spec.code_hash}" if other else "other modules or data files"
                say(f"{where} was committed with {code}: not recomputed")
                omitted["the code has changed"].add(parts[0].txid)
                continue
            changed = changed_checks(spec, parts)
            try:
                given = ready[parts[0].txid] if parts[0].txid in ready else run(work)
            except BadRow:
                if not changed:
                    raise
                omitted[changed].add(parts[0].txid)
                continue
            except KeptRecordsDamaged as error:
                faults.add(str(error))
                continue
            except GONE as error:
                say(f"not recomputed: {error}")
                omitted["Kafka no longer has the records"].add(parts[0].txid)
                continue
            letters = given.get(DEAD_LETTERS, NOTHING)
            if (
                spec.lookups
                and letters != kept.get(DEAD_LETTERS, letters)
                and letters == masked_sum(ledger, spec, parts[0].txid, endpoints or {})
            ):
                say(f"{where}: a stored dead-letter reason contains a lookup's secret. Rotate the secret.")
                kept[DEAD_LETTERS] = letters
            # Row checks cannot explain a difference if the dead letters are the same.
            if changed and given.get(DEAD_LETTERS, NOTHING) != kept.get(DEAD_LETTERS):
                omitted[changed].add(parts[0].txid)
                continue
            checked += 1
            decoder = min(part.decoder_version for part in parts)
            older = (
                f"; it was read by the older decoder version {decoder}, which may explain the difference: replay it "
                f"to apply version {DECODER_VERSION}"
                if decoder < DECODER_VERSION
                else ""
            )
            say(f"{where}: {counted(sum(rows for rows, _ in given.values()), 'row')}")
            for name in (sink.name for sink in sinks_of(spec) if sink.name not in kept):
                omitted[f"rows of {name} were compacted, expired or erased"].add(parts[0].txid)
            for name, there in kept.items():
                anew = given.get(name, NOTHING)
                if parts[0].txid in missing.get(name, ()):
                    gaps[f"{name} has a gap"].add(parts[0].txid)
                elif spec.source.compacted and anew[0] < there[0] and not any(each.kept for each in work):
                    # Of a key's records in a range the last one goes last, so what is left of a delta is as it was.
                    say(f"{where}: {name} not recomputed: compaction has removed some of its records")
                    omitted[f"Kafka has compacted records of {name}"].add(parts[0].txid)
                elif anew != there:
                    has = f"{name} has {counted(there[0], 'row')} with checksum {there[1]}"
                    faults.add(f"{where}: {has}, recomputed {anew[0]:,} with {anew[1]}{older}")
    # A gap has no rows that could be wrong.
    on_skip(set[int]().union(*omitted.values()))
    omitted.update(gaps)
    unchecked = (f"the recomputation of {transactions_named(txids)}, because {why}" for why, txids in omitted.items())
    return Check("recomputed transactions", checked, tuple(faults.lines), tuple(unchecked))


def _committed(
    ledger: Ledger, spec: Pipeline, first: int, last: int
) -> list[tuple[list[Transaction], list[SliceWork], dict[str, tuple[int, int]]]]:
    """The newest committed revision of each of these transactions with the releases that were added to it, the slices
    of its epoch, and what it has given: {sink: (rows, checksum)} of its deltas, where single ones are still there.
    """
    c = transactions.c
    applied = are_applied(spec.name, first, last)
    newest_first = select(transactions).where(*applied)
    with ledger.snapshot() as conn:
        line = read_line(conn, spec.name)
        assert line is not None, "a line that has begun stays"
        rows = Transaction.all(conn.execute(newest_first.order_by(c.txid, c.revision.desc())))
        owners = set(map(tuple, conn.execute(select(c.txid, c.revision).where(*applied, is_owner()))))
        parts = {txid: _results(list(of), owners) for txid, of in groupby(rows, key=lambda row: row.txid)}
        kept: dict[int, dict[str, tuple[int, int]]] = {txid: {} for txid in parts}
        for sink in sinks_of(spec):
            gone = retention.last_expired_txid(conn, spec.name, [sink.table])
            erased = erasures.sums_by_txid(conn, spec.name, sink.table, first, last)
            for one in voted(conn, spec.name, sink, first, last):
                is_there = one.txid > gone and one.txid not in erased
                if is_there and (one.txid > line.compacted_in([sink.table]) or not sink.is_compacted):
                    kept[one.txid][sink.name] = sink.contents(conn, one)
        return [(of, work_of(conn, spec, of[-1]), kept[txid]) for txid, of in parts.items()]


def _results(newest_first: Sequence[Transaction], owners: set[tuple[int, ...]]) -> list[Transaction]:
    """The commits whose results remain, back to the last load or replay of all records."""
    whole = next(index for index, row in enumerate(newest_first) if row.is_whole)
    return [row for row in newest_first[: whole + 1] if (row.txid, row.revision) in owners] or [newest_first[whole]]


def _tiling(conn: Connection, line: Line, since: int, say: Say) -> Check:
    faults = Faults()
    reached = _reached(conn, line, since)
    of = (sources.c.pipeline == ranges.c.pipeline) & (sources.c.source == ranges.c.source)
    query = select(ranges, sources.c.first_txid).join(sources, of)
    query = query.where(ranges.c.pipeline == line.pipeline, ranges.c.txid >= since)
    count, txid = 0, since - 1
    for row in conn.execute(query.order_by(ranges.c.txid), execution_options={"yield_per": _AT_A_TIME}):
        count += 1
        if not count % _TOLD_EVERY:
            say(f"{line.pipeline}: ranges, transaction {row.txid:,}")
        place = (row.source, row.partition)
        if row.from_offset != reached.get(place):
            faults.add(
                f"transaction {row.txid}: {line.topics.said(row.partition)} starts at {row.from_offset}, "
                f"but the previous range ends at {reached.get(place)}"
            )
        if row.first_txid is None or row.txid < row.first_txid:
            faults.add(
                f"transaction {row.txid} belongs to source generation {row.source}, "
                f"which starts with transaction {row.first_txid}"
            )
        reached[place] = row.until_offset
        for missing in range(txid + 1, row.txid):
            faults.add(f"transaction {missing} has no range")
        txid = row.txid
    for missing in range(txid + 1, line.last_txid + 1):
        faults.add(f"transaction {missing} has no range")
    return Check("ranges", count, tuple(faults.lines))


def _reached(conn: Connection, line: Line, since: int) -> dict[tuple[int, int], int]:
    """{(source, partition): where its ranges of transactions before `since` end}."""
    seen, newest = ranges.alias("seen"), ranges.alias("newest")
    of = [newest.c[name] == seen.c[name] for name in ("pipeline", "source", "partition")]
    until = select(newest.c.until_offset).where(*of, newest.c.txid < since).order_by(newest.c.until_offset.desc())
    places = select(seen.c.source, seen.c.partition, until.limit(1).scalar_subquery())
    mine = (seen.c.pipeline == line.pipeline, seen.c.txid == literal_column("0"))
    return {(source, partition): at for source, partition, at in conn.execute(places.where(*mine))}


def _txids(conn: Connection, sink: Sink, line: Line, since: int) -> Check:
    """Every txid that visible rows carry is committed."""
    found = sink.txids(line.pipeline, since, line.head).subquery("found")
    c = transactions.c
    mine = (c.pipeline == line.pipeline, c.txid == found.c._txid, c.state == State.COMMITTED, c.applied.is_not(None))
    faults = Faults()
    count = 0
    query = select(found.c._txid, exists().where(*mine))
    for txid, is_committed in conn.execute(query, execution_options={"yield_per": _AT_A_TIME}):
        count += 1
        if not is_committed:
            faults.add(f"{sink.name} has rows of transaction {txid}, which is not committed")
    return Check(f"{sink.name}: txids", count, tuple(faults.lines))


def _sink(conn: Connection, sink: Sink, line: Line, since: int, keys_since: int, say: Say) -> Iterator[Check]:
    """What a sink keeps of each transaction, a stretch of them at a time, and its state."""
    parts: list[Check] = []
    for first in range(since, line.head + 1, _STRETCH) or [since]:
        # None is visible where `since` is above the head.
        last = max(first - 1, min(first + _STRETCH - 1, line.head))
        of = Stretch(line.pipeline, first, last, line.compacted_in([sink.table]), say)
        parts.append(sink.verify(conn, of, voted(conn, line.pipeline, sink, first, of.last)))
    faults = tuple(fault for part in parts for fault in part.faults)
    unchecked = tuple(dict.fromkeys(note for part in parts for note in part.unchecked))
    yield Check(parts[0].what, sum(part.checked for part in parts), faults, unchecked)
    state = sink.verify_state(conn, keys_since, line.head)
    if state is not None:
        yield state
