"""The arguments that ratchet gives the Spark provider's operator."""

import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from ratchet.airflow import submit
from ratchet.airflow.connections import SparkTarget
from ratchet.airflow.submit import SubmitJob, check
from ratchet.errors import SettingsError
from ratchet.ledger.work import SliceToken
from ratchet.spark.servers import Servers

EXTRA = {"archive": "/no/such.tar.gz", "conf": {"spark.archives": "models.zip"}}


def operator(master):
    target, token = SparkTarget("spark", False, master, EXTRA), SliceToken("orders", 1, 1, 0, 1)
    return SubmitJob(target, token, SimpleNamespace(url=""), Servers({}), None)._compose(Path("secrets.json"))


def test_a_cluster_gets_the_archive_beside_the_users_own_and_a_local_master_does_not():
    cluster = operator("spark://localhost")
    assert cluster._archives == "/no/such.tar.gz#ratchet-env,models.zip"
    assert cluster.conf["spark.pyspark.driver.python"] == sys.executable
    assert not getattr(cluster, "durable", False)
    assert operator("local[2]").conf == EXTRA["conf"]


@pytest.mark.parametrize(
    ("version", "setting"), [("6.1.0", "reconnect_on_retry"), ("6.2.0", "durable"), ("7.0.0rc1", "durable")]
)
def test_reconnection_is_disabled_or_the_provider_is_refused(monkeypatch, version, setting):
    monkeypatch.setattr(submit.provider, "__version__", version)
    monkeypatch.setattr(submit, "SparkSubmitOperator", lambda **_: SimpleNamespace(**{setting: True}))
    assert vars(operator("yarn")) == {setting: False}
    monkeypatch.setattr(submit, "SparkSubmitOperator", lambda **_: SimpleNamespace(renamed=True))
    with pytest.raises(SettingsError, match=f"{version} has no setting '{setting}'"):
        operator("yarn")


def test_a_provider_that_cannot_reconnect_needs_no_setting(monkeypatch):
    monkeypatch.setattr(submit.provider, "__version__", "6.0.2")
    monkeypatch.setattr(submit, "SparkSubmitOperator", lambda **_: SimpleNamespace())
    assert vars(operator("yarn")) == {}


def test_a_missing_archive_is_reported_before_the_job_starts():
    with pytest.raises(SettingsError, match="/no/such.tar.gz does not exist"):
        check(SparkTarget("spark", False, "spark://localhost", EXTRA))


@pytest.mark.parametrize("master", ["spark://localhost:7077", "local[2]"])
@pytest.mark.parametrize("extra", [{}, {"secrets-file": "/run/secrets/ratchet.json"}])
def test_cluster_mode_needs_yarn_or_kubernetes(master, extra):
    with pytest.raises(SettingsError, match="only on YARN and Kubernetes"):
        check(SparkTarget("spark", False, master, {"deploy-mode": "cluster", **extra}))


@pytest.mark.parametrize(
    "extra", [{"unpacked-archive": "env"}, {"unpacked-archive": "/env", "archive": "hdfs:///a.tgz"}]
)
def test_an_unusable_unpacked_archive_is_refused(extra):
    with pytest.raises(SettingsError, match="unpacked-archive must be an absolute path"):
        check(SparkTarget("spark", False, "yarn", extra))


def test_kubernetes_names_the_missing_provider(monkeypatch):
    monkeypatch.setitem(sys.modules, "airflow.providers.cncf", None)
    with pytest.raises(SettingsError, match="Install apache-airflow-providers-cncf-kubernetes"):
        check(SparkTarget("spark", False, "k8s://https://localhost", {}))
