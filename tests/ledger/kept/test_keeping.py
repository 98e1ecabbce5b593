"""Loads keep their records, and replays read them."""

from contextlib import ExitStack
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest

from ratchet import Append, Json, Pipeline, Route, Topic
from ratchet.errors import Fenced, IncompleteRead, KeptRecordsDamaged, LedgerUnreachable, Refused, SpecError
from ratchet.ledger.records import kept
from ratchet.operate import actions
from ratchet.source.kept import reader, writer
from ratchet.testing import Record, Sandbox, sandbox
from ratchet.testing.records import batch_of
from tests.ledger.recomputing import recomputed

slow = pytest.mark.slow
RECORDS = [
    Record({"id": 1, "cost": 10}, key="a", headers={"h": None}, timestamp=datetime(2013, 3, 1, tzinfo=UTC)),
    "not JSON",
    {"id": 2, "cost": 20},
]


def spec_of(columns="id int", keep_records="forever"):
    source, sinks = Topic("t", value=Json(columns)), [Append("orders", columns=columns)]
    return Pipeline(name="shop", source=source, sinks=sinks, keep_records=keep_records)


@pytest.fixture
def open_box(postgres):
    with ExitStack() as stack:
        yield lambda spec: stack.enter_context(Sandbox(spec, postgres.ledger_url))


@pytest.fixture
def box(open_box):
    return open_box(spec_of())


def counts(box):
    """Return the kept records by txid, after checking that no other chunks exist."""
    chunks = box.query("select txid, sum(records) as records from ratchet.kept_chunks group by 1 order by 1")
    manifests = box.query("select txid, records from ratchet.kept_manifests order by 1")
    assert chunks == [row for row in manifests if row["records"]]
    return {row["txid"]: row["records"] for row in manifests}


def ids(box):
    return [row["id"] for row in box.query("select id from orders order by id")]


def once(box, job):
    """Run the next slice through `job`, in which `box._job` is the real one."""

    def run(work):
        del box._job
        return job(work)

    box._job = run


@pytest.mark.parametrize("value", [400, 0, 1.5, True, False, "400", "P1D", timedelta(0), timedelta.max])
def test_invalid_retention(value):
    with pytest.raises(SpecError, match="keep_records"):
        spec_of(keep_records=value)


def test_option_is_outside_the_code_hash():
    assert len({spec_of(keep_records=value).code_hash for value in (None, "forever", timedelta(1))}) == 1


@pytest.mark.slow
def test_replay_reads_kept_records_whatever_the_spec_says(box):
    box.commit(RECORDS)
    with box._ledger.snapshot() as conn:
        assert list(reader.read(conn, kept.manifest(conn, "shop", 1))) == [batch_of(RECORDS)]
    box._records[:] = [{"id": 9}] * 3
    box.deploy(spec_of("id int, cost int", None))
    box.replay(1)
    box.commit([{"id": 3, "cost": 30}])
    assert box.query("select sum(id * cost) from orders") == [{"sum": 140}]
    assert counts(box) == {1: 3} and box.verify() == [] and not recomputed(box).faults


@slow
def test_routes(open_box):
    routes = [Route(Topic(name, value=Json("id int")), sinks=[Append(name, columns="id int")]) for name in "ab"]
    box = open_box(Pipeline(name="shop", routes=routes, keep_records=timedelta(1)))
    box.commit([Record({"id": n}, topic=topic) for n, topic in enumerate("babb")])
    box._fetch = None
    box.replay(1)
    assert box.query("select (select sum(id) from a) a, (select sum(id) from b) b") == [{"a": 1, "b": 5}]


@slow
def test_only_the_voted_attempt_of_a_load_or_replay_is_kept(open_box):
    box = open_box(spec_of(keep_records=None))
    box.commit(RECORDS)
    box.deploy(spec_of())
    box.release(1)
    assert counts(box) == {}
    works = []
    for action in (lambda: box.replay(1), lambda: box.commit([{"id": 3}])):
        once(box, lambda work: works.append(work) or (box._job(work) and box._job(work)))
        action()
        with pytest.raises(Fenced):
            box._job(works[-1])
    assert counts(box) == {1: 3, 2: 1}
    box.replay(2, [{"id": 4}])
    box.replay(2)
    assert ids(box) == [1, 2, 4]


@slow
def test_voided_transaction_is_kept_by_its_replay(box):
    once(box, lambda work: replace(box._job(work), records=4))
    with pytest.raises(Refused, match="read 4 records, but kept 3"):
        box.commit(RECORDS)
    actions.void(box._ledger, box.spec, 1, "a test", "me")
    assert counts(box) == {}
    sandbox.replay.ask(box._ledger, box.spec, 1, 1, "a test", "me", voided=True)
    box.commit()
    assert (counts(box), ids(box)) == ({1: 3}, [1, 2])


@slow
def test_chunks_lost_before_the_vote_or_commit_are_written_again(box, monkeypatch):
    def lose():
        return box.query("delete from ratchet.kept_chunks")

    once(box, lambda work: (box._job(work), lose())[0])
    with pytest.raises(Refused, match=r"slice 0: aborted.*do not match the vote"):
        box.commit(RECORDS)
    with monkeypatch.context() as patch, pytest.raises(Refused, match=r"is aborted.*do not match the vote"):
        patch.setattr(sandbox, "commit", lambda *arguments, real=sandbox.commit: lose() or real(*arguments))
        box.commit()
    box.commit()
    assert (counts(box), ids(box)) == ({1: 3}, [1, 2])


@slow
def test_slices_with_and_without_records_or_the_option(box):
    box.spec = box.spec.model_copy(update={"slice_records": 2})
    box.commit(RECORDS)
    once(box, lambda work: box._job(replace(work, keeps=False)))
    box.commit(RECORDS)
    box._fetch = lambda _: batch_of([])
    box.commit(["a transaction marker"])
    box._fetch = None
    box.replay(1)
    box.replay(3)
    assert (counts(box), ids(box)) == ({1: 3, 3: 0}, [1, 1, 2, 2])


@slow
@pytest.mark.parametrize("copied", [3, 2])
def test_manifest_that_appears_during_a_replay_wins(open_box, copied):
    box = open_box(spec_of(keep_records=None))
    box.commit(RECORDS)
    box.deploy(spec_of())

    def job(work):
        with box._ledger.begin() as conn:
            kept.insert_manifest(conn, writer.write(conn, "shop", 1, [batch_of(RECORDS[:copied])]))
        return box._job(work)

    once(box, job)
    with pytest.raises(Refused, match="now has 2 kept records") if copied == 2 else ExitStack():
        box.replay(1)
    box.commit()
    assert (counts(box), ids(box)) == ({1: copied}, [1, 2][: copied - 1])


@slow
def test_expiry_or_lost_connection_during_a_replay_is_retried(box, monkeypatch):
    def expire(work):
        with box._ledger.begin() as conn:
            kept.delete(conn, "shop", 1)
        return box._job(work)

    def disconnect(conn, *arguments, real=kept.read):
        box.query("select pg_terminate_backend(%s, 5000)", [conn.exec_driver_sql("select pg_backend_pid()").scalar()])
        return real(conn, *arguments)

    box.commit(RECORDS)
    with monkeypatch.context() as patch, pytest.raises(LedgerUnreachable):
        patch.setattr(kept, "read", disconnect)
        box.replay(1)
    once(box, expire)
    with pytest.raises(IncompleteRead, match="deleted while they were read"):
        box.commit()
    box.commit()
    assert (counts(box), ids(box)) == ({1: 3}, [1, 2])


@slow
def test_damage_keeps_the_old_rows_until_the_chunks_are_restored(box):
    box.commit(RECORDS)
    box.deploy(spec_of("id int, cost int"))
    box.query("create table backup as table ratchet.kept_chunks")
    for damage, message in {
        "delete from ratchet.kept_chunks": "3 of 3 records are missing",
        "update ratchet.kept_chunks set data = set_bit(data, 99, 1 - get_bit(data, 99))": "wrong checksum",
        "update ratchet.kept_chunks set data = substr(data, 2)": "do not match the manifest",
        "update ratchet.kept_chunks set partition = 1": "do not match the manifest",
    }.items():
        box.query(damage)
        with pytest.raises(KeptRecordsDamaged, match=f"shop: .*transaction 1 .*{message}"):
            box.replay(1)
        box.commit()  # The replay was given up, so this does not retry it.
        assert box.query("select count(*), sum(cost) from orders") == [{"count": 2, "sum": None}]
        box.query("delete from ratchet.kept_chunks; insert into ratchet.kept_chunks table backup")
    box.replay(1)
    assert box.query("select sum(cost) from orders") == [{"sum": 30}]
