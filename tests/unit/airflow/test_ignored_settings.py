"""An ignored setting of a connection gives a warning, unless the login is wrong or weaker without it."""

import json

import pytest
from structlog.testing import capture_logs

from ratchet import Append, Json, Pipeline, Topic
from ratchet.airflow import connections
from ratchet.errors import SettingsError
from ratchet.values.ignored_settings import WARNINGS

from .logins import IGNORED, PLAIN, REFUSED, resolve, title


@pytest.fixture
def logs():
    WARNINGS.remedies.clear()
    with capture_logs() as entries:
        yield lambda: [entry["event"] for entry in entries if entry["log_level"] == "warning"]


@pytest.mark.parametrize("kind", PLAIN)
def test_a_plain_connection_has_no_warning(logs, kind):
    assert resolve(kind, {}) and logs() == []


@pytest.mark.parametrize("case", IGNORED, ids=lambda case: title(*case))
def test_one_warning_without_values(logs, case):
    assert resolve(*case) == resolve(*case)
    (message,) = logs()
    assert message.startswith("connection 'c'") and "canary" not in message


@pytest.mark.parametrize("case", REFUSED, ids=lambda case: title(*case))
def test_a_wrong_or_weaker_login_is_refused(case):
    with pytest.raises(SettingsError, match=f"connection 'c'.*{next(iter(case[1]['extra']))}") as refusal:
        resolve(*case)
    assert "canary" not in str(refusal.value)


def test_the_task_warns_about_a_registry_that_only_spark_uses(logs, monkeypatch):
    monkeypatch.setenv("AIRFLOW_CONN_R", "http://127.0.0.1:1?verify_ssl=true")
    monkeypatch.setenv("AIRFLOW_CONN_RATCHET_KAFKA", json.dumps({"conn_type": "kafka", "host": "127.0.0.1:1"}))
    source = Topic("t", value=Json("id int", registry="r"))
    connections.servers(Pipeline(name="p", source=source, sinks=[Append("a", columns="id int")]))
    assert logs() == [
        "connection 'r': 'verify_ssl' in its extra is ignored. Remove it unless another program needs it."
    ]
