"""The pytest plugin of the oldest environment: reports its versions and checks its PostgreSQL."""

from collections.abc import Iterator
from importlib.metadata import version

import psycopg
import pytest

from tests.oldest.postgres import MAJOR
from tests.tiers import TIERS


def pytest_report_header() -> str:
    packages = ", ".join(f"{name} {version(name)}" for name in ("apache-airflow", "pyspark", "sqlalchemy"))
    return f"{packages}, PostgreSQL {MAJOR} without a superuser"


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Run the whole Kafka suite, whatever the tiers of the tests that it imports."""
    for item in items:
        if item.path.name == "kafka_suite.py":
            item.own_markers[:] = [marker for marker in item.own_markers if marker.name not in TIERS]


@pytest.fixture(scope="session", autouse=True)
def oldest_postgres() -> Iterator[None]:
    """Check the shared server instead of tuning its `scram_iterations`, which PostgreSQL 15 does not have."""

    def check(url: str) -> None:
        with psycopg.connect(url) as conn:
            assert conn.info.server_version // 10_000 == MAJOR
            assert conn.info.parameter_status("is_superuser") == "off"

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("tests.conftest._hash_once", check)
        yield
