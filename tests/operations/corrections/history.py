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


@dataclass
class History:
    """A record is identified by its offset, which is unique across topics."""

    orders: list[Order] = field(default_factory=list)
    txids: dict[int, int] = field(default_factory=dict)
    processed: dict[int, Code] = field(default_factory=dict)
    """The code that last committed each record. An erased record leaves with the next replay of its transaction."""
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

    def offsets_of(self, txid: int) -> set[int]:
        return {offset for offset, each in self.txids.items() if each == txid}

    def is_loaded(self, offset: int) -> bool:
        code = self.processed.get(offset)
        return code is not None and offset not in self.late and code.decodes(self.orders[offset])

    def commit(self, txid: int, code: Code, *, is_release: bool) -> None:
        for offset in self.offsets_of(txid):
            if offset in self.erased and not is_release:
                self.processed.pop(offset, None)
            elif offset not in self.erased and not (is_release and self.is_loaded(offset)):
                self.processed[offset] = code

    def expected(self, sink: str, codes: Mapping[int, Code], without_txids: set[int]) -> Counter[Row]:
        parent = UPSERT if sink == TOTALS else sink
        omitted = self.late | self.withheld[parent] | (self.deleted[parent] & self.erased)
        offsets = (offset for offset in codes if offset not in omitted and self.txids[offset] not in without_txids)
        deletions = {offset: self.orders[offset]._replace(kind=CANCELLATION) for offset in self.superseded[parent]}
        records = ((offset, deletions.get(offset, self.orders[offset]), codes[offset]) for offset in offsets)
        return Counter(load(sink, records))
