"""Spark for the examples that have a SQL or DataFrame transform."""

import pytest

from tests.spark import conftest as spark_fixtures

session = spark_fixtures.session


@pytest.fixture(autouse=True)
def sandbox_on_spark_connect(request, monkeypatch):
    """PySpark cannot mix a Sandbox's local session with the Connect sessions of other tests in one process."""
    monkeypatch.setattr("ratchet.testing.frames.local_session", lambda: request.getfixturevalue("session"))
