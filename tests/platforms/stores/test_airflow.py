"""Every store's login through a real Airflow, and a search for the secrets."""

import json
from contextlib import suppress

import psutil
import pytest

from tests.acceptance.conftest import stack_of
from tests.acceptance.line import Line
from tests.acceptance.test_secrets import dump
from tests.ledger.destinations.direct import DeltaHome, FilesHome
from tests.participants.readers import in_mariadb
from tests.until import until

from .azurite import KEY, signature_part
from .mock_store import CLIENT_SECRET, TOKEN

pytestmark = [pytest.mark.all, pytest.mark.timeout(900)]
PIPELINES, PASSWORD = f"{__package__}.pipelines", "canary-of-mysql"


def test_no_secret_is_shown(scratch, bucket, mock_store, mysql, shop, monkeypatch):
    mysql.run(f"create user airflow identified by '{PASSWORD}'; grant all on {shop.schema}.* to airflow")
    tokens, google = (bucket.sas("rwdl"), bucket.sas("rl")), mock_store.service_account()
    database = {"host": shop.url, "port": shop.port, "schema": shop.schema, "login": "airflow", "password": PASSWORD}
    connections = {
        "BY_KEY": {"conn_type": "adls", "extra": {"connection_string": bucket.connection_string}},
        "BY_SAS": {"conn_type": "wasb", "host": bucket.endpoint, "extra": {"sas_token": tokens[0]}},
        "READ_ONLY": {"conn_type": "wasb", "extra": {"sas_token": f"{bucket.endpoint}?{tokens[1]}"}},
        "PRINCIPAL": {"conn_type": "wasb", **mock_store.service_principal()},
        "GOOGLE": {"conn_type": "google_cloud_platform", **google},
        "SHOP": {"conn_type": "mysql", **database},
    }
    env = {f"AIRFLOW_CONN_{name}": json.dumps(fields) for name, fields in connections.items()}
    env["TEST_CONTAINER_URL"] = bucket.url
    monkeypatch.setenv("TEST_CONTAINER_URL", bucket.url)
    commands = set()

    def has_committed():
        for process in psutil.Process().children(recursive=True):
            with suppress(psutil.Error):
                commands.add(" ".join(process.cmdline()))
        return line.states(run).get("commit") in ("success", "failed", "upstream_failed", "up_for_retry")

    with (
        stack_of(scratch / "stores", pipelines=PIPELINES, more=env) as (stack, holds),
        Line("stores", stack.ledger_url, stack.kafka, stack.airflow_url, holds, PIPELINES) as line,
    ):
        line.reset()
        line.publish(3)
        run = line.trigger()
        until("the commit task has ended", has_committed, 400)
        # Airflow's database includes XCom and rendered fields.
        texts = {name: dump(stack.database_url(name)).decode() for name in ("ratchet", "airflow")}
    logs = [log for log in stack.home.rglob("*.log") if "kafka" not in log.parts]
    texts |= {str(log): log.read_text(errors="replace") for log in logs} | {"processes": "\n".join(commands)}

    secrets = [KEY, PASSWORD, CLIENT_SECRET, TOKEN, google["extra"]["keyfile_dict"]["private_key"].splitlines()[2]]
    secrets += map(signature_part, tokens)
    assert [(name, secret) for name, text in texts.items() for secret in secrets if secret in text] == []
    task_logs = "\n".join(text for name, text in texts.items() if "dag_id=stores" in name)
    for error in "403 Forbidden", "ignores If-None-Match", "ignores x-goog-if-generation-match":
        assert error in task_logs + texts["ratchet"], task_logs[-6000:]
    assert "airflow" in texts["processes"] and "RAT-602" in task_logs
    for home in DeltaHome(bucket.where()), FilesHome(bucket.where().beside("files")):
        assert sorted(home.table()["v"].to_pylist()) == [0, 1, 2]
    assert in_mariadb(shop, "select v from sent order by v") == [(0,), (1,), (2,)]
