"""Readers see a transaction's dead letters only after its commit."""

import pytest

from ratchet import Append, Json, Pipeline, Topic
from ratchet.testing import Sandbox, sandbox

SPEC = Pipeline(
    name="orders",
    source=Topic("orders", value=Json("id int")),
    sinks=[Append("orders", columns="id int")],
    on_bad_row="dead_letter",
)


@pytest.mark.slow
def test_prepared_dead_letters_are_invisible(ledger_url, monkeypatch):
    def crash(*_):
        raise ConnectionError

    with Sandbox(SPEC, ledger_url) as box:
        box.commit([{"id": 1}, b"bad"])
        with monkeypatch.context() as patch, pytest.raises(ConnectionError):
            patch.setattr(sandbox, "commit", crash)
            box.commit([{"id": 2}, b"worse"])
        assert box.query("select count(*) from ratchet_delta.dead_letters") == [{"count": 2}]
        assert box.query("select txid from ratchet.dead_letters") == [{"txid": 1}]
        box.commit()
        assert box.query("select txid from ratchet.dead_letters order by 1") == [{"txid": 1}, {"txid": 2}]
