import pytest


@pytest.fixture
def with_ledger() -> bool:
    return True
