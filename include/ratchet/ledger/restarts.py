"""The record that `attach --anew` and `--from-here` keep of a commit marker before they write it."""

from __future__ import annotations

from dataclasses import dataclass, field


@dataclass(frozen=True)
class Restart:
    """A new commit marker, and the changes to the ledger that follow once the destination has it."""

    step: int
    token: int
    head: int
    """The last txid that the marker covers."""
    who: str
    reason: str
    skips_after: int | None = None
    """The sequence number after which `--from-here` gives up commits. None for a rebuild."""
    is_unknown: bool = False
    """Whether the ledger cannot vouch for the rows that the destination keeps."""
    surplus: list[int] = field(default_factory=list[int])
    """The transactions of which the destination has more rows than the ledger has committed."""
    fills: dict[str, list[int]] = field(default_factory=dict[str, list[int]])
    """The ids of the gaps that a rebuild fills, each with the txids that remain."""
    cancelled_skips: int = 0
    holds_retention: bool = True
    """Whether later commits must stay deliverable, although the destination is detached."""
    is_recorded: bool = False
    """Whether the ledger has the changes."""
