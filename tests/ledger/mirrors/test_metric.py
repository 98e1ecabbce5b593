"""The exporter counts a mirrored table that differs from its source until it has been repaired."""

import httpx
import pytest

from ratchet.telemetry.exporter import Exporter, Poller
from ratchet.telemetry.mirrors import MirrorMonitor

from .test_differences import mirror as mirror

pytestmark = pytest.mark.slow


def scrape(table, specs):
    """Return the states that have tables, with their number."""
    with Poller(table.box.url, None, MirrorMonitor(lambda: specs, lambda *_: None)) as poller:
        with Exporter(poller, 60, "127.0.0.1", 0) as exporter:
            lines = httpx.get(f"http://127.0.0.1:{exporter.port}/metrics").text.splitlines()
    prefix = 'ratchet_mirror_tables{pipeline="shop",state="'
    samples = dict(line.removeprefix(prefix).split('"} ') for line in lines if line.startswith(prefix))
    assert samples.keys() == {"differs", "may_differ", "not_checked"}
    return {state: float(value) for state, value in samples.items() if float(value)}


@pytest.mark.all
def test_truncation_counts_until_the_reload_is_complete(mirror):
    table = mirror(order="v")
    table.box.commit(table.snapshot({1: 1, 2: 2}))
    assert scrape(table, {"shop": table.spec}) == {}
    table.box.commit(table.snapshot({1: 1}))
    assert scrape(table, {"shop": table.spec}) == {"may_differ": 1}
    table.box.commit([table.event("t"), table.event("c", 3, 3)])
    assert scrape(table, {"shop": table.spec}) == {"differs": 1}
    table.follow()
    table.box.commit(table.snapshot({3: 3}))
    assert scrape(table, {"shop": table.spec}) == {}


def test_mirror_without_a_spec_is_not_called_healthy(mirror):
    table = mirror()
    table.box.commit(table.snapshot({1: 1}))
    assert scrape(table, {}) == {"not_checked": 1}


def test_polls_share_a_check(mirror):
    table, loads = mirror(), []
    table.box.commit(table.snapshot({1: 1}))
    monitor = MirrorMonitor(lambda: loads.append(1) or {"shop": table.spec}, lambda *_: None)
    assert monitor.points(table.box._ledger) == monitor.points(table.box._ledger) != []
    assert loads == [1]
