import json

import pytest

from ratchet.airflow.config import aws
from ratchet.ledger.database import iam

from .cloud import Cloud


@pytest.fixture(scope="package")
def running_cloud(tmp_path_factory):
    cloud = Cloud(tmp_path_factory.mktemp("cloud"))
    with cloud.serving() as cloud.url:
        cloud.filesystem().create_dir("lake")
        yield cloud


@pytest.fixture
def cloud(running_cloud, monkeypatch):
    # A role in a profile takes its endpoint from the environment.
    monkeypatch.setenv("AWS_ENDPOINT_URL_STS", running_cloud.url)
    monkeypatch.setattr(iam, "SOURCES", {})
    monkeypatch.setattr(aws, "REUSE_SECONDS", 1e12)
    running_cloud.sts_error, running_cloud.vends = None, False
    aws._login.cache_clear()
    iam._signer.cache_clear()
    return running_cloud


@pytest.fixture
def expire(cloud):
    """Return a function that acts as if the lifetime of all issued credentials had passed."""

    def expire() -> None:
        cloud.expire()
        aws._login.cache_clear()

    return expire


@pytest.fixture
def define(cloud, monkeypatch):
    """Return a function that defines Airflow connections. One named `role` exists already."""

    def define(**connections: dict) -> None:
        for name, fields in connections.items():
            monkeypatch.setenv(f"AIRFLOW_CONN_{name.upper()}", json.dumps(fields))

    define(role=cloud.connection(), ratchet_kafka={"conn_type": "kafka", "host": "127.0.0.1:1"})
    return define
