"""What was sent, what the operator asked for and what ratchet has reported. It uses no product code."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Mapping
from dataclasses import dataclass, field

from .reference import CANCELLATION, TOTALS, UPSERT, Code, Order, Row, load


@dataclass(frozen=True)
class Snapshot:
    """The visible rows, and the gaps that `status` lists, by sink."""

    rows: Mapping[str, Counter[Row]]
    copies: Mapping[str, Counter[Row]]
    """The rows of the destinations."""
    letters: set[int]
    gaps: Mapping[str, set[int]]
    accepted: Mapping[str, set[int]]
    wrong: set[str]
    stale: set[int]


@dataclass
class Asked:
    """The corrections that the current step has requested."""

    days: set[int] = field(default_factory=set)
    txids: set[int] = field(default_factory=set)
    erasures: set[int] = field(default_factory=set)
    """The transactions whose next commit must be an erasure."""


@dataclass
class History:
    """A record is identified by its offset, which is unique across topics."""

    orders: list[Order] = field(default_factory=list)
    txids: dict[int, int] = field(default_factory=dict)
    processed: dict[int, Code] = field(default_factory=dict)
    """The code that last committed each record. An erased record leaves with the next replay or erasure."""
    late: set[int] = field(default_factory=set)
    erased: set[int] = field(default_factory=set)
    withheld: defaultdict[str, set[int]] = field(default_factory=lambda: defaultdict(set))
    """The records that precede a sink's reload, or that the operator has erased from that sink alone."""
    deleted: defaultdict[str, set[int]] = field(default_factory=lambda: defaultdict(set))
    """The records that a deletion hid when an erasure began, by sink."""
    superseded: defaultdict[str, set[int]] = field(default_factory=lambda: defaultdict(set))
    """The records that were hidden when they were erased. They count as deletions until their replay."""
    accepted_losses: set[tuple[int, Code]] = field(default_factory=set)
    partly_filled: set[str] = field(default_factory=set)
    """The sinks that the operator has accepted as wrong."""
    versions: dict[Code, str] = field(default_factory=dict)
    released: set[int] = field(default_factory=set)
    """The transactions that have had a release since their last replay by txid."""
    asked: Asked = field(default_factory=Asked)

    def offsets_of(self, txid: int) -> set[int]:
        return {offset for offset, each in self.txids.items() if each == txid}

    def is_loaded(self, offset: int) -> bool:
        code = self.processed.get(offset)
        return code is not None and offset not in self.late and code.decodes(self.orders[offset])

    def selected(self, txid: int, code: Code, *, is_release: bool) -> set[int]:
        """Return the records that a transaction's next commit must process."""
        records = self.offsets_of(txid) - self.erased
        if is_release:
            return {offset for offset in records if not self.is_loaded(offset)}
        if txid in self.asked.erasures:
            return set()
        if txid in self.asked.txids or not records & self.processed.keys():
            return records
        assert self.asked.days, f"nobody asked to revise transaction {txid}"
        return {
            offset
            for offset in records
            if self.asked.days & {each.selected_on(self.orders[offset]) for each in (code, self.processed[offset])}
        }

    def commit(self, txid: int, code: Code, *, is_release: bool) -> None:
        self.processed |= dict.fromkeys(self.selected(txid, code, is_release=is_release), code)
        if is_release:
            self.released.add(txid)
            return
        for offset in self.offsets_of(txid) & self.erased:
            self.processed.pop(offset, None)
        self.released -= {txid} & self.asked.txids
        self.asked.erasures.discard(txid)

    def expected(self, sink: str, codes: Mapping[int, Code], without_txids: set[int]) -> Counter[Row]:
        parent = UPSERT if sink == TOTALS else sink
        omitted = self.late | self.withheld[parent] | (self.deleted[parent] & self.erased)
        offsets = (offset for offset in codes if offset not in omitted and self.txids[offset] not in without_txids)
        hidden = (at for at in self.superseded[parent] if at in codes and codes[at].copies_of(self.orders[at]))
        deletions = {offset: self.orders[offset]._replace(kind=CANCELLATION) for offset in hidden}
        records = ((offset, deletions.get(offset, self.orders[offset]), codes[offset]) for offset in offsets)
        return Counter(load(sink, records))
