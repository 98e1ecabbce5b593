import pytest

from .sales import Shop, at, pipeline, sale, span


@pytest.fixture
def shop(postgres):
    """Transaction 1 has sales 1 and 2, and the periods before 10:00 are closed."""
    with Shop(pipeline(), postgres.ledger_url) as shop:
        assert shop.close_periods(at(23)) is None
        shop.commit([sale(1, 9.5), sale(2, 10.1)])
        assert shop.close_periods(at(10.25))["closed"] == span(None, 10)
        yield shop
