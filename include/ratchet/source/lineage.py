"""Detects log truncation by comparing a partition's recorded leader epochs with those of its leader.

Each leader change starts a higher epoch, and every record belongs to the epoch in which it was appended. A log that was
truncated (by an unclean election or a restored disk) can grow back to the same offsets, but its epochs or their start
offsets differ. Kafka's followers and consumers use the same method (OffsetsForLeaderEpoch, KIP-101 and KIP-320).
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Mapping
from dataclasses import dataclass
from typing import NamedTuple

Lineage = tuple[tuple[int, int], ...]
"""A partition's (leader epoch, start offset) pairs, ascending. Epochs without records may be omitted."""


class EpochEnd(NamedTuple):
    """An OffsetsForLeaderEpoch response: the log's highest epoch up to the requested one, and its end offset.

    If the log no longer has such an epoch, `epoch` is the requested one and `end` is the start of the log's first
    epoch. If all its epochs are lower and the current one has no records, both are -1.
    """

    epoch: int
    end: int


@dataclass(frozen=True)
class LogComparison:
    """A log's current lineage, and the offset up to which it matches the known log (None if it matches entirely)."""

    lineage: Lineage
    kept: int | None


def compare(known: Lineage, current: int, beginning: int) -> Generator[int, EpochEnd, LogComparison]:
    """Compare the `known` lineage with the leader's log, which starts at `beginning` and is in epoch `current`.

    Yields the epochs to look up, and must be sent the leader's response to each. An empty lineage always matches.
    """
    if not known:
        return LogComparison((yield from _epochs_after(-1, current, beginning)), None)
    # The leader has no records from epochs above its own.
    index = len([epoch for epoch, _ in known if epoch <= current]) - 1
    end: int | None = None
    while index >= 0 and known[index][0] < current:
        epoch, end = yield known[index][0]
        if epoch < 0:
            # The log has only lower epochs, for example because the current one has no records yet.
            index, end = index - 1, None
            continue
        if epoch == known[index][0]:
            break
        while index >= 0 and known[index][0] > epoch:
            index -= 1
        if index >= 0 and known[index][0] == epoch:
            break
    # An epoch that ends in the leader's log before it starts in the known log has no records in common.
    while end is not None and index >= 0 and known[index][1] >= end:
        index -= 1
    if index < 0:
        # The leader's log shares no epoch with the known lineage.
        kept = known[0][1] if end is None else min(known[0][1], end)
        return LogComparison((yield from _epochs_after(-1, current, max(kept, beginning))), kept)
    common = known[index][0]
    ends = [start for _, start in known[index + 1 : index + 2]]
    if common == current or end is None:
        return LogComparison(known[: index + 1], min(ends, default=None))
    newer = yield from _epochs_after(common, current, end)
    return LogComparison((*known[: index + 1], *newer), min([*ends, end]))


def _epochs_after(common: int, current: int, end: int) -> Generator[int, EpochEnd, Lineage]:
    """Return the epochs after `common`, which ends at `end`, up to `current`. Those without a start are omitted."""
    epochs: list[tuple[int, int]] = []
    top = current
    while top > common:
        below, start = (yield top - 1) if top else EpochEnd(-1, 0)
        # Start offsets ascend, so a repeated one means that the log has no earlier epoch.
        if start < 0 or (epochs and start >= epochs[-1][1]):
            break
        epochs.append((top, start))
        if start <= end:
            break
        top = below
    return tuple(reversed(epochs))


def trimmed(lineage: Lineage, beginning: int) -> Lineage:
    """Remove the epochs that lie entirely before the log start offset."""
    before = [index for index, (_, start) in enumerate(lineage) if start <= beginning]
    return lineage[before[-1] :] if before else lineage


def compare_partitions(
    fetch_ends: Callable[[dict[int, int]], Mapping[int, EpochEnd]],
    known: Mapping[int, Lineage],
    current: Mapping[int, int],
    beginning: Mapping[int, int],
) -> dict[int, LogComparison]:
    """Compare each partition's log with `known`, omitting those whose leader reports no epoch.

    `fetch_ends` takes one leader epoch per partition and returns the leaders' responses.
    """
    comparisons = {p: compare(known.get(p, ()), epoch, beginning[p]) for p, epoch in current.items()}
    results: dict[int, LogComparison] = {}
    responses: Mapping[int, EpochEnd | None] = dict.fromkeys(comparisons)
    while responses:
        requests: dict[int, int] = {}
        for partition, response in responses.items():
            try:
                # The first value is None, which starts the generator.
                requests[partition] = comparisons[partition].send(response)  # pyright: ignore[reportArgumentType]
            except StopIteration as done:
                log: LogComparison = done.value
                if log.lineage:
                    results[partition] = LogComparison(trimmed(log.lineage, beginning[partition]), log.kept)
        responses = fetch_ends(requests) if requests else {}
    return results
