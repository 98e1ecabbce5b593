"""The check of mirrored tables against what their change events show about the source."""

from __future__ import annotations

from ratchet.ledger.connection import Ledger
from ratchet.operate.mirrors.difference import DifferenceCause
from ratchet.operate.mirrors.report import source_differences
from ratchet.protocol import mirrors
from ratchet.protocol.revisions.eligibility import Offsets
from ratchet.sinks.port import Check
from ratchet.spec.pipeline import Pipeline

SOURCES = "source changes"


def verify_sources(ledger: Ledger, spec: Pipeline, offsets: Offsets) -> list[Check]:
    """Report certain differences and failed comparisons as faults, and possible differences as unchecked."""
    sinks = {sink.name for _, sink in mirrors.mirrors_of(spec)}
    if not sinks:
        return []
    with ledger.snapshot() as conn:
        differences = source_differences(conn, spec, offsets, None)
        with_events = mirrors.read(conn, spec.name, sinks).keys()
    skipped = [each for each in differences if each.cause is DifferenceCause.NOT_CHECKED]
    faults = [each for each in differences if each.is_certain or each in skipped]
    unchecked = (
        *(str(each) for each in differences if each not in faults),
        *(f"{name}: source changes, because no event has been examined yet" for name in sorted(sinks - with_events)),
    )
    return [Check(SOURCES, len(with_events - {each.sink for each in skipped}), tuple(map(str, faults)), unchecked)]
