"""`ratchet doctor` reports missing connections and ignored settings."""

import json
import os
import subprocess
import sys

import pytest
from typer.testing import CliRunner

from ratchet import cli
from ratchet.commands import context
from tests.unit.transforms.test_lookups import spec_of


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


@pytest.mark.all
def test_ignored_settings_of_airflow_connections(tmp_path):
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("RATCHET_", "AIRFLOW"))}
    environment |= {"AIRFLOW_HOME": str(tmp_path), "AIRFLOW_CONN_RATCHET_SPARK": "spark://ann:canary@yarn"}
    command = [sys.executable, "-m", "ratchet", "doctor", "--json"]
    result = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True)
    (finding,) = (each for each in json.loads(result.stdout) if each["code"] == "ignored-settings")
    assert finding["what"] == "connection 'ratchet_spark': spark-submit ignores its login and password"
    assert result.stderr.count(finding["what"]) == 1 and "canary" not in result.stdout + result.stderr
