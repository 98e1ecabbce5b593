"""A pipeline from an earlier release can keep records, and its view hides a replay's uncommitted rows."""

from itertools import count

import pytest

from ratchet import Accumulate, Append, Json, Pipeline, Topic
from ratchet.ledger.connection import Ledger
from ratchet.operate.deletion.erase_records import erase_records
from ratchet.testing import Sandbox

from .releases import FORMAT_4, extract, python
from .test_sink_gaps import OLD_DEPLOYMENT


@pytest.mark.all
def test_replay_and_erase_after_an_upgrade(ledger_url, tmp_path, monkeypatch):
    python(extract(FORMAT_4, tmp_path, "include/ratchet"), "-c", OLD_DEPLOYMENT, ledger_url)
    monkeypatch.setattr("ratchet.sinks.revisions.hidden.MIN_RECORDS", 0)
    sinks = [Append("plain", columns="id int"), Accumulate("totals", key="id int", count="n")]
    spec = Pipeline(name="shop", source=Topic("shop", value=Json("id int")), sinks=sinks, keep_records="forever")
    box, before_commits = Sandbox(spec), []

    def ids(table):
        return sorted(row["id"] for row in box.query(f"table {table}"))

    def job(work):
        vote = Sandbox._job(box, work)
        before_commits.append((ids("plain"), ids('ratchet_delta."public.plain"')))
        return vote

    with Ledger(ledger_url) as ledger:
        box.url, box._ledger, box._job, box._runs = ledger_url, ledger, job, count(100)
        box.deploy(spec)
        box._append([{"id": number} for number in range(1, 9)])
        box.replay(7)
        assert before_commits == [([1, 2, 3, 7, 8], [1, 2, 3, 7, 8, 8])]
        erase_records(ledger, box.spec, {"id": "8"}, "a request", "ann")
        box.commit()
        assert (ids("plain"), ids("totals"), box.verify()) == ([1, 2, 3, 7], [], [])
