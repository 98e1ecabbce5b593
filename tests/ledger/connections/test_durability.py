"""A commit waits for the WAL, whatever the database's default is."""

import pytest
from sqlalchemy import make_url

from ratchet.ledger.connection import Ledger

SHOW = "show synchronous_commit"


@pytest.mark.parametrize(("default", "effective"), [("off", "on"), ("remote_apply", "remote_apply")])
def test_writers_commit_synchronously(ledger_url, default, effective):
    url = make_url(ledger_url).update_query_dict({"options": f"-csynchronous_commit={default}"})
    with Ledger(url.render_as_string(hide_password=False), pool_size=1).unchecked() as ledger:
        with ledger.begin() as conn:
            assert conn.exec_driver_sql(SHOW).scalar() == effective
        # Behind a pooler, the session belongs to another client next.
        with ledger.engine.connect() as conn:
            assert conn.exec_driver_sql(SHOW).scalar() == default
        with ledger.alone() as conn:
            assert conn.exec_driver_sql(SHOW).scalar() == effective
