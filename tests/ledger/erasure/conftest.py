from contextlib import ExitStack

import pytest

from .sandbox import ErasingSandbox


@pytest.fixture
def open_box(postgres):
    with ExitStack() as stack:
        yield lambda spec, **options: stack.enter_context(ErasingSandbox(spec, postgres.ledger_url, **options))
