"""Vacuum on the primary cancels no query on a replica."""

import psycopg
import pytest

from ratchet import Append
from tests.ledger.readers.shop import InDatabase
from tests.ledger.retention.sandbox import COLUMNS, records, spec_of
from tests.until import until

from .cluster import Cluster, _configure, _query


@pytest.mark.all
def test_open_query_survives_vacuum(scratch):
    with Cluster() as cluster:
        cluster.start(scratch / "replica")
        box = cluster.enter_context(InDatabase(spec_of(Append("orders", columns=COLUMNS)), cluster.url))
        for number in range(3):
            box.commit(records(number))
        _query(cluster._primary, "vacuum (truncate false)")
        cluster.add_standby(synchronous=False)
        _configure(cluster._standby, "max_standby_streaming_delay = 0")
        with psycopg.connect(cluster._standby.ledger_url) as report:
            report.execute("table orders")
            _query(cluster._primary, "vacuum")
            box.commit(records(3))
            until("the replica has the commit", lambda: len(_query(cluster._standby, "table orders")) == 4)
            assert report.execute("select count(*) from orders").fetchone() == (4,)
