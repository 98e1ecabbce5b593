"""Databases that are copied from the empty ledger equal migrated ones, and share nothing."""

import psycopg
import pytest

from ratchet import Append, Json, Pipeline, Topic
from ratchet.testing import Sandbox

from .upgrade.format1.test_conversion import CATALOG

SPEC = Pipeline(name="p", source=Topic("t", value=Json("n int")), sinks=[Append("numbers", columns="n int")])


@pytest.mark.slow
def test_copied_ledger_equals_a_migrated_one(postgres):
    server = postgres.ledger_url
    with Sandbox(SPEC, server) as copied, Sandbox(SPEC, server, setup="select 1") as migrated:
        assert "/test_" in copied.url and "/ratchet_sandbox_" in migrated.url
        assert sorted(map(str, copied.query(CATALOG))) == sorted(map(str, migrated.query(CATALOG))) != []
    for box in (copied, migrated):
        with pytest.raises(psycopg.OperationalError, match="does not exist"):
            box.query("select 1")


@pytest.mark.slow
def test_copies_share_no_rows(postgres):
    for n in (1, 2):
        with Sandbox(SPEC, postgres.ledger_url) as box:
            assert box.commit([{"n": n}]) == 1
            assert box.query("select n from numbers") == [{"n": n}]
