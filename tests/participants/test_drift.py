"""Schema drift in the log, `status` and the metrics."""

from types import SimpleNamespace

import pytest

from examples.evolving_orders import COLUMNS, PIPELINE
from ratchet import Append, Json
from ratchet.ledger.connection import Ledger
from ratchet.operate.snapshot import drift
from ratchet.operate.snapshot.status import status
from ratchet.operate.snapshot.words import format_status
from ratchet.protocol import process
from ratchet.telemetry.measures import points

OLD = {"id": 1, "customer": "Zoë", "quantity": 1, "amount": "2.50", "trace_id": "t"}
NEW = {"id": 2, "customer": "Zoë", "amount": "1.00", "couponCode": "SPRING"}


@pytest.fixture
def log(monkeypatch):
    lines = []
    monkeypatch.setattr(process, "get_logger", lambda: SimpleNamespace(warning=lines.append))
    return lines


def reported(box):
    """Return the lines of `status`, and the metrics for undeclared and vanished fields."""
    with Ledger(box.url) as ledger:
        state = status(ledger, box.spec.name)
    metrics = [point.value for point in points([state], []) if point.measure.startswith("ratchet.drift.")]
    return [line for line in format_status(state) if "SCHEMA DRIFT" in line], metrics


def test_drift_is_reported_until_it_is_resolved(sandbox, log):
    box = sandbox(PIPELINE)
    box.commit([OLD])
    assert reported(box) == ([], [0, 0]) and not log
    box.commit([NEW, NEW])
    box.commit([NEW])
    (undeclared, vanished), metrics = reported(box)
    line = "coupon_code string from couponCode"
    assert f"couponCode (in 3), of 4 sampled rows. Either add `{line}`" in undeclared and line in log[0]
    assert "no field quantity in the last 3 rows" in vanished and metrics == [1, 1]
    assert box.query("select raw from evolving_orders where _txid = 3") == [{"raw": NEW}]

    source = PIPELINE.source.model_copy(update={"value": Json(f"{COLUMNS}, {line}")})
    sinks = [Append("evolving_orders", columns=f"{COLUMNS}, coupon_code string")]
    box.deploy(PIPELINE.model_copy(update={"source": source, "sinks": sinks}))
    box.replay(3)
    assert reported(box)[1] == [0, 1]
    box.commit([OLD | NEW])
    box.replay(1)
    assert reported(box) == ([], [0, 0]) and box.verify() == []


@pytest.mark.slow
def test_private_pipeline_only_counts_undeclared_fields(sandbox, log):
    box = sandbox(PIPELINE.model_copy(update={"private": True}))
    box.commit([OLD | {"ana@example.com": 1, "li@example.com": 2}])
    lines, metrics = reported(box)
    assert metrics == [2, 0] and all("2 undeclared fields, not named" in line for line in (lines[0], log[0]))
    assert "example" not in str([lines, log, box.query("table ratchet.slices"), box.query("table ratchet.events")])


@pytest.mark.slow
def test_old_transactions_and_those_of_earlier_releases_are_left_out(sandbox, monkeypatch):
    monkeypatch.setattr(drift, "WINDOW", 2)
    box = sandbox(PIPELINE)
    box.commit([NEW])
    box.commit([OLD])
    box.query("update ratchet.slices set drift = null where txid = 2")
    assert [each.sampled for each in box.drift()] == [1]
    box.commit([b"invalid"])
    assert box.drift() == ()
