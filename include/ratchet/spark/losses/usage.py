"""Decides from the sinks whether an added field could replace a removed one."""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence
from dataclasses import dataclass

from ratchet.formats.fields import Field
from ratchet.ledger.baseline import Commit
from ratchet.sinks.port import Sink


@dataclass(frozen=True)
class Usage:
    """The columns that a topic's sinks take from the source or the transform."""

    stored: Collection[str]
    """Those that were stored before."""
    refilled: Collection[str]
    """Those that replace stored values in the replay."""
    added: Collection[str]
    """Those that have no stored values."""
    has_transform: bool

    @classmethod
    def of(cls, commits: Sequence[Commit], sinks: Sequence[Sink], *, has_transform: bool) -> Usage:
        stored, refilled = set[str](), set[str]()
        for sink in sinks:
            columns = [each for commit in commits for each in commit.columns.get(sink.name, {}).items()]
            committed = {name for name, _ in columns}
            stored |= {declaration.partition(" ")[0] for _, declaration in columns}
            refilled |= {c.name for c in sink.needed if not committed.isdisjoint(sink.stored_as(c.name, c.name))}
        aggregated = {re.sub("_(sum|min|max)$", "", name) for name in stored}
        added = {column.name for sink in sinks for column in sink.needed} - refilled
        return cls(stored | aggregated, refilled, added, has_transform)

    def may_replace(self, removed: Field, added: Field) -> bool:
        """Whether a null in an added field could take the place of a value that was stored from a removed one."""
        if added.column.name in (removed.column.name, *self.refilled):
            return True
        if self.has_transform:
            return removed.resembles(added) or added.column.name not in self.added
        # A null in a required column rejects the whole record.
        return removed.resembles(added) and (removed.column.name in self.stored or not added.column.nullable)
