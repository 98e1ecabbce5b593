"""`ratchet doctor` reports a missing lookup connection."""

import json

import pytest
from typer.testing import CliRunner

from ratchet import cli
from ratchet.commands import context

from .test_lookups import spec_of


@pytest.mark.parametrize(("name", "severity"), [("rates", "ok"), ("other", "warning")])
def test_lookup_connection(monkeypatch, request, name, severity):
    monkeypatch.setattr("ratchet.spec.loading.load_pipeline", lambda _: spec_of())
    for server in ("LEDGER_URL", "KAFKA", "SPARK", "AIRFLOW_URL"):
        monkeypatch.setenv(f"RATCHET_{server}", "")
    monkeypatch.setenv("RATCHET_CONNECTIONS", json.dumps({name: {"url": "http://127.0.0.1:1"}}))
    context.variables.cache_clear()
    request.addfinalizer(context.variables.cache_clear)
    findings = json.loads(CliRunner().invoke(cli.app, ["doctor", "orders", "--json"]).stdout)
    (finding,) = (each for each in findings if each["code"] == "endpoints")
    assert (finding["severity"], finding["pipeline"]) == (severity, "orders") and "rates" in finding["what"]
