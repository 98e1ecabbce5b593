"""A pipeline from an earlier release can keep records, and its view hides a replay's uncommitted rows."""

from itertools import count

import pytest

from ratchet import Accumulate, Append, Json, Pipeline, Topic, Upsert
from ratchet.errors import NotRevisable
from ratchet.ledger.connection import Ledger
from ratchet.operate.deletion.erase_records import erase_records
from ratchet.operate.replays import replay
from ratchet.testing import Sandbox
from tests.ledger.erasure.sandbox import ALICE
from tests.ledger.erasure.test_deletions import HISTORIES, spec_with
from tests.ledger.test_roles import roles  # noqa: F401

from .releases import FORMAT_4, FORMAT_5, VERSION_0_4, extract, python
from .test_sink_gaps import OLD_DEPLOYMENT

OLD_UPSERT = """
import sys
from ratchet import Json, Pipeline, Topic, Upsert
from ratchet.ledger.connection import Ledger
from ratchet.operate.migrate import migrate
from ratchet.testing import Sandbox

sink = Upsert("latest", key="id int", columns="version int", order="version")
source = Topic("shop", value=Json("id int, version int"))
box = Sandbox(Pipeline(name="shop", source=source, sinks=[sink], keep_records="forever"))
box.url, box._ledger = sys.argv[1], Ledger(sys.argv[1])
box.deploy(box._declared)
migrate(box.url, [box.spec], *sys.argv[2:])
box.commit([{"id": 1, "version": 1}, {"id": 2, "version": 1}])
box.commit([{"id": 1, "version": 2}])
"""
OLD_DELETION = """
import sys
from ratchet.ledger.connection import Ledger
from ratchet.testing import Sandbox
from tests.ledger.erasure.test_deletions import HISTORIES, spec_with

box = Sandbox(spec_with("source key"))
box.url, box._ledger = sys.argv[1], Ledger(sys.argv[1])
box.deploy(box._declared)
for records in HISTORIES["rewritten key"]:
    box.commit(records)
"""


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


@pytest.mark.all
def test_pipeline_role_erases_after_an_upgrade_and_a_replay(roles, tmp_path):  # noqa: F811
    owner = roles.url(roles.owner)
    python(extract(FORMAT_5, tmp_path, "include/ratchet"), "-c", OLD_UPSERT, owner, roles.pipeline, roles.reader)
    sink = Upsert("latest", key="id int", columns="version int", order="version")
    source = Topic("shop", value=Json("id int, version int"))
    box = Sandbox(Pipeline(name="shop", source=source, sinks=[sink], keep_records="forever"))
    box.url, box._runs = owner, count(100)
    with Ledger(owner) as box._ledger:
        box.deploy(box._declared)
    box.url = roles.url(roles.pipeline)
    box._append([{"id": 1, "version": 1}, {"id": 2, "version": 1}, {"id": 1, "version": 2}])
    with Ledger(box.url) as box._ledger:
        with pytest.raises(NotRevisable, match="ratchet replay shop --from 1 --to "):
            erase_records(box._ledger, box.spec, {"id": "1"}, "a request", "ann")
        box.replay(1)
        box.replay(2)
        erase_records(box._ledger, box.spec, {"id": "1"}, "a request", "ann")
        replay.cancel_range(box._ledger, box.spec, 1, 1, "a request", "ann")
        box.commit()
        assert box.query("select id from latest") == [{"id": 2}] and box.verify() == []
    assert roles.is_refused(roles.reader, "table ratchet.row_chunks")


@pytest.mark.all
def test_replay_records_a_deletion_from_before_the_upgrade(ledger_url, tmp_path):
    python(extract(VERSION_0_4, tmp_path, "include/ratchet"), "-c", OLD_DELETION, ledger_url)
    box = Sandbox(spec_with("source key"))
    box.url, box._runs = ledger_url, count(100)
    with Ledger(ledger_url) as box._ledger:
        box.deploy(box._declared)
        box._append([each for records in HISTORIES["rewritten key"] for each in records])
        with pytest.raises(NotRevisable, match="ratchet replay shop --from 2 --to 2"):
            erase_records(box._ledger, box.spec, {"customer": ALICE}, "a request", "ann")
        box.replay(2)
        erase_records(box._ledger, box.spec, {"customer": ALICE}, "a request", "ann")
        box.commit()
        assert box.query("table latest") == [] and box.verify() == []
