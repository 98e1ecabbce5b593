"""A begin task that is still running after its run was cleared."""

import pytest

from ratchet.errors import Fenced

from ..staging import SPEC, start


def test_run_gets_no_second_transaction(ledger, log):
    assert start(ledger, SPEC, log, "a", clear_number=1).claim.txid == 1
    with pytest.raises(Fenced, match="run a was cleared and then began transaction 1"):
        start(ledger, SPEC, log, "a")
    assert start(ledger, SPEC, log, "b").claim.txid == 2
