"""Decides from the sinks whether an added field could replace a removed one."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass

from ratchet.formats.fields import Field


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

    def may_replace(self, removed: Field, added: Field) -> bool:
        """Whether a null in an added field could take the place of a value that was stored from a removed one."""
        if added.column.name in (removed.column.name, *self.refilled):
            return True
        if self.has_transform:
            return removed.resembles(added) or added.column.name not in self.added
        # A null in a required column rejects the whole record.
        return removed.resembles(added) and (removed.column.name in self.stored or not added.column.nullable)
