"""Work from before a decoder was corrected is processed again while Kafka has it, and kept otherwise."""

import pytest
from sqlalchemy import update

from ratchet import Csv, Topic
from ratchet.errors import OtherCode
from ratchet.ledger.schema import transactions
from ratchet.ledger.transactions import read_transaction
from ratchet.ledger.work import Run
from ratchet.operate.verify import recompute, verify
from ratchet.protocol.claims import settle
from ratchet.protocol.commit import commit
from ratchet.spec.source import DECODER_VERSION

from ..staging import SPEC, Log, prepare, start

CORRECTED = SPEC.model_copy(
    update={"source": Topic("t", key="k string", value=Csv("a bigint", rows="lines", header=True))}
)


def prepared_before_the_upgrade(ledger, spec):
    begun = start(ledger, spec, Log(), "old")
    prepare(ledger, spec, begun)
    with ledger.begin() as conn:
        mine = transactions.c.txid == begun.claim.txid
        conn.execute(update(transactions).where(mine).values(decoder_version=1, decoder_accepted=1))
    return begun


def state(ledger, txid=1):
    with ledger.snapshot() as conn:
        row = read_transaction(conn, SPEC.name, txid)
    return row.state, row.epoch, row.decoder_version


@pytest.mark.slow(except_first=True)
@pytest.mark.parametrize(
    ("log", "epoch", "version"),
    [(Log(), 2, DECODER_VERSION), (Log(beginning={0: 3, 1: 0}), 1, 1), (Log(topic_id="recreated"), 1, 1)],
)
def test_outdated_votes_are_redone_if_possible(ledger, log, epoch, version):
    old = prepared_before_the_upgrade(ledger, CORRECTED)
    with pytest.raises(OtherCode, match="decoder version 1"):
        commit(ledger, CORRECTED, old.claim)
    settle(ledger, CORRECTED, Run("dag", "old"), succeeded=False)
    adopted = start(ledger, CORRECTED, log, "new")
    if epoch > 1:
        prepare(ledger, CORRECTED, adopted)
    commit(ledger, CORRECTED, adopted.claim)
    assert state(ledger) == ("COMMITTED", epoch, version)
    assert [fault for check in verify(ledger, CORRECTED) for fault in check.faults] == []
    faults = recompute(ledger, CORRECTED, lambda _: {}).faults
    assert {"older decoder version 1" in fault for fault in faults} == {version == 1}


@pytest.mark.parametrize(("spec", "expected"), [(CORRECTED, "PREPARED"), (SPEC, "COMMITTED")])
def test_group_stops_at_a_corrected_format(ledger, spec, expected):
    first = start(ledger, spec, Log(), "first")
    prepared_before_the_upgrade(ledger, spec)
    prepare(ledger, spec, first)
    commit(ledger, spec, first.claim)
    assert state(ledger, 2) == (expected, 1, 1)
