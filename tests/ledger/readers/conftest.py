import pytest

from tests.ledger.retention.conftest import sandbox as sandbox
from tests.ledger.test_roles import roles as roles

from .shop import Shop


@pytest.fixture
def shop(roles):
    with Shop(roles) as box:
        yield box
