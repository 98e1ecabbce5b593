"""The copies that remain after an erasure of kept records and its replays."""

from __future__ import annotations

from collections.abc import Iterator

from sqlalchemy import Connection, select

from ratchet.ledger import record_erasures, steps
from ratchet.ledger.schema import transactions
from ratchet.ledger.states import State
from ratchet.ledger.work import counted
from ratchet.operate.deletion.record_search import Search
from ratchet.operate.deletion.remaining_copies import RemainingCopy, in_destination, in_removed_sinks, outside_sinks
from ratchet.sinks.lookup import all_sinks_of
from ratchet.spec.pipeline import Pipeline
from ratchet.values.spans import spans
from ratchet.values.txids import Txids

_BY_POSITION = "Erase the customer's by position"


def copies_after(conn: Connection, search: Search, unreplayable: Txids) -> Iterator[RemainingCopy]:
    """List the locations without quoting a value."""
    yield from _unmatched(search)
    yield from _unsearched(conn, search, unreplayable)
    yield from in_removed_sinks(conn, search.spec)
    yield from _destinations(conn, search.spec)
    yield from outside_sinks(conn, search.spec, search.line, is_replayed=True)


def _unmatched(search: Search) -> Iterator[RemainingCopy]:
    for sample, noun, quality, advice in (
        (search.undecodable, "kept record", "that could not be decoded", f"See `ratchet dlq`. {_BY_POSITION}"),
        (search.mentions, "other kept record", "with the value in the raw bytes", _BY_POSITION),
        (search.needed_deletions, "kept deletion", "of a row that is not erased", "Erasing one restores that row"),
    ):
        if sample.count:
            location = f"{counted(sample.count, noun)} {quality}"
            yield RemainingCopy("database", location, f"{advice}: {sample.describe(search.line.topics)}")
    excluded = set(search.line.topics.names).difference(search.conditions.topics or search.line.topics.names)
    for topic in sorted(search.skipped_topics | excluded):
        removal = f"They were not searched. Repeat the erasure with _topic={topic} and one of its columns, or _key."
        yield RemainingCopy("database", f"the kept records of topic {topic}", removal)


def _unsearched(conn: Connection, search: Search, unreplayable: Txids) -> Iterator[RemainingCopy]:
    name, head, wanted, t = search.spec.name, search.line.head, search.conditions.txids, transactions.c
    voided = Txids.of(conn.scalars(select(t.txid).where(t.pipeline == name, t.state == State.VOIDED)))
    unsearched, selected = Txids.between(1, head) - search.searched - voided, Txids.between(wanted[0], wanted[-1])
    unreplayable |= record_erasures.outdated(conn, name, 1, head) - record_erasures.unreplayed(conn, name)
    by_sink = f"After this erasure is complete, run `ratchet erase {name} SINK COLUMN=VALUE --reason …` for each sink."
    for txids, quality, removal in (
        (unsearched - selected, "outside the selected txids", "Repeat the erasure without _txid."),
        (unsearched & selected, "without kept records", by_sink),
        (unreplayable, "which cannot be replayed", by_sink),
    ):
        if txids:
            yield RemainingCopy("sink", f"the rows and dead letters of {spans(txids)}, {quality}", removal)
    if voided:
        yield RemainingCopy("source", f"the records of voided {spans(voided)}", "Repeat the erasure if you load them.")
    yield RemainingCopy(
        "source",
        f"unread and uncommitted records, after transaction {head}",
        "Stop the customer's records at the producer, and repeat the erasure when the pipeline has caught up.",
    )


def _destinations(conn: Connection, spec: Pipeline) -> Iterator[RemainingCopy]:
    declared = {each.address: (sink, each) for sink in all_sinks_of(spec) for each in sink.destinations}
    for row in steps.destinations_of(conn, spec.name):
        if row.destination not in declared:
            yield in_destination(conn, row, None, row.sink)
            continue
        sink, destination = declared[row.destination]
        effect = "The replays delete the rows, but old versions remain." if row.can_revise else "No replay changes it."
        advice = destination.erasure_advice(keyed=bool(sink.key_columns))
        yield RemainingCopy("destination", row.destination, f"{effect} {advice}")
