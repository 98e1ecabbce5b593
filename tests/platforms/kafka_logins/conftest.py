"""The broker and KDC, and a check that no test logs a secret, even at the debug level."""

import logging

import pytest

from ratchet.source import token_provider
from tests.source.topics import make_topic

from .clients import fill
from .cluster import running


@pytest.fixture(scope="package")
def cluster(scratch):
    with running(scratch / "kafka-logins") as started, pytest.MonkeyPatch.context() as patch:
        for name, value in started.kdc.env.items():
            patch.setenv(name, value)
        yield started


@pytest.fixture(scope="package")
def topic(cluster) -> str:
    name = make_topic(cluster.plain)
    fill(cluster.plain, name)
    return name


@pytest.fixture(autouse=True)
def clean_logs(cluster, caplog, monkeypatch):
    monkeypatch.setattr(token_provider, "_cache", {})
    caplog.set_level(logging.DEBUG, "kafka")
    yield
    assert cluster.leaks("\n".join(map(logging.Formatter().format, caplog.get_records("call")))) == []
