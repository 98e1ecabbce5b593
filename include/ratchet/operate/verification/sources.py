"""The check of mirrored tables against what their change events show about the source."""

from __future__ import annotations

from ratchet.ledger.connection import Ledger
from ratchet.operate.mirrors.difference import DifferenceCause
from ratchet.operate.mirrors.report import SECONDS, source_differences
from ratchet.protocol import mirrors
from ratchet.protocol.revisions.eligibility import Offsets
from ratchet.sinks.port import Check
from ratchet.spec.pipeline import Pipeline


def verify_sources(ledger: Ledger, spec: Pipeline, offsets: Offsets, since: int) -> list[Check]:
    """Report differences as warnings, since such a table matches the ledger and may be kept that way on purpose.

    `since` asks for a quick check, so it limits the time for scans.
    """
    sinks = {sink.name for _, sink in mirrors.mirrors_of(spec)}
    if not sinks:
        return []
    with ledger.snapshot() as conn:
        differences = source_differences(conn, spec, offsets, SECONDS if since > 1 else None)
        with_events = mirrors.read(conn, spec.name, sinks).keys()
    skipped = [each for each in differences if each.cause is DifferenceCause.NOT_CHECKED]
    unchecked = (
        *(f"{each.sink}: {each.problem}. {each.remedy}" for each in skipped),
        *(f"{name}: source changes, because no event has been examined yet" for name in sorted(sinks - with_events)),
    )
    warnings = tuple(str(each) for each in differences if each not in skipped)
    return [Check("source changes", len(with_events - {each.sink for each in skipped}), (), unchecked, warnings)]
