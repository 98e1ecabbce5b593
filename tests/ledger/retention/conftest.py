"""Sandboxes that deliver to real destinations."""

from contextlib import ExitStack

import pytest

from .sandbox import OperatedSandbox, spec_of


@pytest.fixture
def sandbox(postgres):
    """Open a sandbox with the given sinks, which lasts until the end of the test."""
    with ExitStack() as stack:
        yield lambda *sinks, setup="", **options: stack.enter_context(
            OperatedSandbox(spec_of(*sinks, **options), postgres.ledger_url, setup=setup, deliver=True)
        )
