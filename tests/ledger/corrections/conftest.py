from contextlib import ExitStack

import pytest

from tests.ledger.corrections.shop import Shop, declare


@pytest.fixture
def shop(postgres):
    """Return a function that loads some records as one transaction, and then doubles the rate."""
    with ExitStack() as stack:

        def load(records, spec=None, **options):
            box = stack.enter_context(Shop(spec or declare(), postgres.ledger_url, **options))
            box.commit(records)
            box.rate = 2
            return box

        yield load
