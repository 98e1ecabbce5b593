"""The logins in Airflow's triggerer and tasks, Spark's workers, and Spark's own Kafka source."""

import json
from contextlib import suppress
from uuid import uuid4

import httpx
import psutil
import pytest

from ratchet.dev.stack import Stack
from ratchet.operate.migrate import migrate
from ratchet.source.kafka import Kafka
from ratchet.source.properties import check_for_spark
from ratchet.spark.engine import connect_session
from ratchet.spark.reader import read
from tests.acceptance.runs import LESS_POLLING, Runs
from tests.acceptance.test_secrets import dump
from tests.until import until

from .clients import VALUES, committed, fill, whole
from .cluster import CALLBACK, LOGINS
from .pipelines import callback, inline_pem, keytab

pytestmark = [pytest.mark.all, pytest.mark.timeout(900)]
SPECS = [module.PIPELINE for module in (callback, inline_pem, keytab)]


@pytest.fixture(scope="module")
def stack(cluster, scratch):
    env = {
        **LESS_POLLING,
        "RATCHET_PIPELINES": f"{__package__}.pipelines",
        "AIRFLOW__APACHE_KAFKA__CALLBACK_ALLOWLIST": f"other.function, {CALLBACK}",
        "AIRFLOW__CORE__DAGS_ARE_PAUSED_AT_CREATION": "True",
        "JAVA_TOOL_OPTIONS": cluster.kdc.java_option,
    }

    def wait_longer(server):
        server.seconds_to_start = 300

    with Stack(scratch / "logins-airflow", {"postgres", "connect", "airflow"}, env=env, alter=wait_longer) as started:
        yield started


def logs_of(stack) -> str:
    return "".join(file.read_text(errors="replace") for file in stack.home.rglob("*.log"))


def test_runs_commit_and_show_no_secret(cluster, stack):
    migrate(stack.ledger_url, SPECS)
    for login in LOGINS:
        connection = {"connection_id": login, "conn_type": "kafka", "extra": json.dumps(cluster.extra(login))}
        httpx.post(f"{stack.airflow_url}/api/v2/connections", json=connection, timeout=60).raise_for_status()
    dags, commands = [Runs(spec.name, stack.airflow_url) for spec in SPECS], set()
    with Kafka(cluster.plain) as client:
        for dag in dags:
            layout = {"num_partitions": 1, "replication_factor": 1}
            client.admin.create_topics({dag.name: layout, f"{dag.name}-out": layout}, wait_for_metadata=True)
            client.offsets(dag.name)
            fill(cluster.plain, dag.name)
            dag.find_dag()
            dag.pause(False)
    # The DAGs share a file, and Airflow refuses a second request while the first is pending.
    dags[0].reparse()

    def has_ended(dag: Runs) -> list[str]:
        for process in psutil.Process().children(recursive=True):
            with suppress(psutil.Error):
                commands.add(" ".join(process.cmdline()))
        return dag.active(None, "success", "failed")

    for dag in dags:
        run, *_ = until(f"a run of {dag.name} has ended", lambda dag=dag: has_ended(dag), 400)
        assert dag.ended(run) == "success", dag.states(run)
        assert committed(cluster.plain, f"{dag.name}-out") == VALUES
    # Airflow's database holds XCom, trigger arguments, rendered fields and the audit log.
    databases = b"".join(dump(stack.database_url(name)) for name in ("airflow", "ratchet")).decode()
    for text, expected in ((" ".join(commands), "triggerer"), (logs_of(stack), "txid"), (databases, "return_value")):
        assert expected in text
        assert cluster.leaks(text) == []


@pytest.mark.parametrize("login", ["single_quotes", "pkcs12", "keytab", "keytab_jaas"])
def test_sparks_source_logs_in(cluster, stack, topic, login):
    properties = cluster.properties(login)
    check_for_spark(properties)
    with connect_session(stack.spark, "tests", uuid4().hex) as session:
        records = read(session, [whole(topic)], properties)
        assert [bytes(row["_value"]) for row in records.collect()] == VALUES
        assert cluster.leaks(records._explain_string(extended=True) + logs_of(stack)) == []
