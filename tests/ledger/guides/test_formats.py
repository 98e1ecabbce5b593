"""The example of local times in the guide to formats."""

import pytest

from ratchet.testing import Sandbox

from .example import blocks_of, follow


@pytest.mark.slow
def test_local_times(postgres):
    first, *rest = blocks_of("formats.md", "## Local times")
    with Sandbox(first.spec(), postgres.ledger_url) as box:
        follow(box, rest)
