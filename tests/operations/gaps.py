"""The gaps that `status` must list, computed without product code."""

from __future__ import annotations

from collections import Counter
from typing import NamedTuple

from .oracle import DIRECT, Oracle

EVERY_SINK, BACKLOG = "every sink", "backlog"


class Entry(NamedTuple):
    """One transaction of a gap. The open gap of a destination has the cause BACKLOG."""

    subject: str
    cause: str
    txid: int
    accepted: bool
    wrong: bool = False


def expected_gaps(oracle: Oracle) -> set[Entry]:
    """Return the gaps of the declared sinks and destinations."""
    db = oracle.db
    entries = {Entry(EVERY_SINK, "voided", txid, True) for txid in db.voided - oracle.loaded() - db.placeholders}
    entries |= {Entry(EVERY_SINK, "accepted_loss", txid, True) for txid in db.lost.values()}
    for name, sink in oracle.written_sinks().items():
        holes = oracle.unseen_holes(sink)
        entries |= {
            Entry(name, "added", txid, txid not in holes, txid in holes) for txid in sink.accepted - sink.loaded
        }
        entries |= {Entry(name, "added", txid, False, oracle.is_wrong(sink)) for txid in oracle.unaccepted(sink)}
    for name, link in db.links.items():
        if oracle.sink_of(name).declared:
            entries |= {Entry(name, gap.cause, txid, gap.accepted) for gap in link.gaps for txid in gap.txids}
            if link.is_catching_up:
                entries |= {Entry(name, BACKLOG, each.txid, link.backlog_accepted) for each in oracle.backlog(name)}
    return entries


def check_gaps(oracle: Oracle, reported: set[Entry]) -> None:
    retired = {name for name in oracle.db.links if not oracle.sink_of(name).declared}
    # A retired destination may stay listed, but must not alert.
    reported = {each for each in reported if not (each.subject in retired and each.accepted)}
    expected = expected_gaps(oracle)
    # A gap alerts as a whole, also with its transactions that precede a hole.
    with_holes = {name for name, sink in oracle.written_sinks().items() if oracle.unseen_holes(sink)}
    either = {each._replace(accepted=False, wrong=True): each for each in expected if each.subject in with_holes}
    reported = {either[each] if each in either and either[each].accepted else each for each in reported}
    assert reported == expected, (
        f"status omits the gaps {sorted(expected - reported)} and invents {sorted(reported - expected)}"
    )


def check_complete(oracle: Oracle, name: str) -> None:
    """Assert that a destination equals its sink unless a gap, a pending delivery or a restore explains why not."""
    store, sink = oracle.stores[name], oracle.sink_of(name)
    if oracle.db.links[name].gaps or oracle.backlog(name) or store.unaudited:
        return
    # Expiry does not reach a copy, and an erasure only reaches a revisable one.
    stays = sink.removed - sink.erased if oracle.db.links[name].revisable else sink.removed
    rows = Counter(row for row in store.rows if row.txid is not None and (sink.kind == DIRECT or row not in stays))
    assert rows == Counter(sink.rows()), f"{name} has no gap, but differs from its sink in {set(rows) ^ {*sink.rows()}}"
