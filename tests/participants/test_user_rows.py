"""Users give their own rows the txid 0 where the column is required. Rebuilds keep them, and `verify` accepts them."""

import psycopg
import pytest

from ratchet import Append, Json, Pipeline, Table, Topic
from ratchet.operate.delivery.destinations import How, attach
from ratchet.operate.verification.destinations import tally
from ratchet.testing import Endpoint

TABLE = "create table sent (id bigint, _txid bigint not null default 0); insert into sent values (98), (99)"


@pytest.fixture
def store(databases):
    with databases.made() as url, psycopg.connect(url, autocommit=True) as conn:
        conn.execute(TABLE)
        yield url, conn


@pytest.fixture
def box(store, sandbox):
    sink = Append("sent", columns="id bigint", to=Table("sent", database="db"))
    spec = Pipeline(name="shop", source=Topic("t", value=Json("id bigint")), sinks=[sink])
    return sandbox(spec, deliver=True, endpoints={"db": Endpoint(store[0])})


@pytest.mark.all
def test_a_rebuild_keeps_user_rows(box, store):
    for deleted, expected in ((0, [98, 99]), (1, [1, 98, 99])):
        result = attach(box._ledger, box.spec, "db:sent", How.ANEW, "a test", "me", box._open)
        ids = sorted(each for (each,) in store[1].execute("select id from sent"))
        assert (result.deleted_rows, ids) == (deleted, expected)
        box.commit([{"id": 1}])


def test_verify_accepts_user_rows(box):
    box.commit([{"id": 1}])
    (counts,), (values,) = (tally(box._ledger, box.spec, box._open, contents=each) for each in (False, True))
    assert (counts.faults, values.faults, values.checked) == ((), (), 1)
    assert values.unchecked == ("db:sent: 2 rows without a _txid",)
