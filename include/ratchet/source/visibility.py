"""A request that distinguishes a deleted topic from one that the user may not see."""

from __future__ import annotations

from ratchet.source.offsets import KnownLogs


class VisibleLogs(KnownLogs):
    """Known topics that raise NotGranted if they are hidden from a pattern, instead of counting as missing."""
