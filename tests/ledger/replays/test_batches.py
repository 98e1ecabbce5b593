"""Small replays are committed in batches, with the results that they would have one by one."""

from collections import Counter
from contextlib import suppress
from dataclasses import replace
from datetime import timedelta
from random import Random

import pyarrow as pa
import pyarrow.compute as pc
import pytest
from deltalake import DeltaTable

from ratchet import Accumulate, Append, Condition, DeltaLake, First, Json, MaxDeadLetters, Pipeline, Topic, Upsert
from ratchet.errors import Refused, TransformError
from ratchet.features.corrections.batches import ledger_rows
from ratchet.ledger import announcements
from ratchet.ledger.times.time_range import Period
from ratchet.ledger.transactions import read_transaction
from ratchet.operate.deletion.erase_records import erase_records
from ratchet.operate.replays import replay
from ratchet.runs.lookahead import Lookahead
from ratchet.status.figures import figures_of
from ratchet.testing import Record
from tests.batches import computing_in
from tests.ledger.replays.test_backfills import AUDIT, Runs, day
from tests.proof.kept_records import batch_at

COLUMNS = "k bigint not null, v bigint, at timestamp"
SOURCE = Topic("t", key=Json("k bigint not null"), value=Json("v bigint, at timestamp"))
SINKS = {
    "rows": Append("rows", columns=COLUMNS),
    "firsts": First("firsts", key="k bigint", columns="v bigint, at timestamp"),
    "totals": Accumulate("totals", of="firsts", sum="v bigint"),
    "lasts": Upsert("lasts", key="k bigint not null", columns="v bigint, at timestamp"),
    "sums": Accumulate("sums", of="records", key="k bigint", sum="v bigint"),
}
UNREADABLE = Record(b"no json", timestamp=day(1))
FACTORS = {}
"""The lookup data of `scaled`, which the code hash does not cover."""


def scaled(records: pa.Table) -> dict[str, pa.Table]:
    """Drop the negative values, and scale the others."""
    if 666 in records["v"].to_pylist():
        raise ValueError("a bad fix")
    rows = records.filter(pc.greater_equal(records["v"], 0))
    rows = rows.set_column(rows.column_names.index("v"), "v", pc.multiply(rows["v"], FACTORS["v"]))
    return dict.fromkeys(FACTORS["sinks"], rows)


def declare(*sinks, **options):
    FACTORS.update(v=10, sinks=[sink.name for sink in sinks if not sink.derived_from])
    return Pipeline(name="sales", source=SOURCE, sinks=sinks, event_time="at", **options)


def record(k, v, number=1):
    return Record({"v": v, "at": (day(number) + timedelta(hours=1)).isoformat()}, key={"k": k})


def load(box, transactions):
    spec = box.spec
    for each in transactions:
        box.commit(each)
    box.deploy(spec.model_copy(update={"transform": f"{__name__}:scaled"}))


def backfill(box, number=1, process=None, **options):
    runner = box.backfill(number, **options)
    runner.begin()
    assert runner.work(process or box.process, box._open, compute=computing_in(box)) is None
    succeeded, note = box.settle(runner)
    assert succeeded, note
    return note


def leads(box):
    query = "select txid from ratchet.events where revision > 0 and move = 'try' order by txid"
    return [row["txid"] for row in box.query(query)]


def pairs(box, table, column="v"):
    return sorted((row["k"], row[column]) for row in box.query(f"select * from {table}"))  # noqa: S608 (test tables)


def singles(*values):
    return [[record(k, v)] for k, v in enumerate(values)]


@pytest.mark.parametrize("options", [{}, pytest.param({"keep_records": "forever"}, marks=pytest.mark.slow)])
def test_sinks_equal_an_independent_computation(postgres, options):
    random = Random(7)
    values = [[(random.randrange(9), random.randrange(-3, 9)) for _ in range(random.randrange(1, 6))] for _ in range(9)]
    with Runs(declare(*SINKS.values(), gates=[MaxDeadLetters(0.9)], **options), postgres.ledger_url) as box:
        load(box, [[*(record(*pair) for pair in each), *[UNREADABLE] * (len(each) % 2)] for each in values])
        letters = box.query("select * from ratchet.dead_letters order by txid")
        note = backfill(box)
        every = [pair for each in values for pair in each]
        rows, sums = [(k, 10 * v) for k, v in every if v >= 0], Counter()
        for k, v in rows:
            sums[k] += v
        assert leads(box) == [1] and box.replayed() == [*range(1, 10)]
        assert pairs(box, "rows") == sorted(rows)
        assert pairs(box, "firsts") == sorted(dict(reversed(rows)).items())
        assert pairs(box, "lasts") == sorted(dict(rows).items())
        assert pairs(box, "sums", "v_sum") == sorted(sums.items())
        assert box.query("select v_sum from totals") == [{"v_sum": sum(dict(reversed(rows)).values())}]
        assert box.query("select * from ratchet.dead_letters order by txid") == letters
        assert f"rows: {sum(v != 0 for _, v in every)} rows changed" in note and "not compared" not in note
        assert box.verify() == []
        with box._ledger.begin() as conn:
            shown = figures_of(read_transaction(conn, "sales", 5, 1))
        assert "firsts: its changes are counted with those of transaction 1." in shown
        # A follower can be revised by itself later.
        box.replay(5)
        assert pairs(box, "firsts") == sorted(dict(reversed(rows)).items()) and box.verify() == []


@pytest.mark.slow
def test_dates_and_copies_follow(postgres, tmp_path):
    with Runs(declare(SINKS["rows"], with_copy(tmp_path)), postgres.ledger_url, deliver=True) as box:
        load(
            box,
            [[record(k, v), record(k + 10, w, k + 2)] for k, (v, w) in enumerate([(0, 0), (-1, 0), (3, 4), (5, 0)])],
        )
        box.query("delete from ratchet.announcements")
        replay.ask(box._ledger, box.spec, 1, 4, *AUDIT)
        runner = box.runner("queue")
        runner.begin(drains=True, replay_first=True)
        runner.work(box.process, box._open, compute=computing_in(box))
        box.maintain()
        assert leads(box) == [1]
        copy = DeltaTable(tmp_path / "lasts").to_pyarrow_table().to_pylist()
        expected = [(0, 0), (2, 30), (3, 50), (10, 0), (11, 0), (12, 40), (13, 0)]
        assert sorted((row["k"], row["v"]) for row in copy) == expected
        with box._ledger.begin() as conn:
            dates = announcements.dates_by_sink(announcements.take(conn, "sales", "a test"))
        assert dates == dict.fromkeys(["rows", "lasts"], ["2025-03-01", "2025-03-04"])


@pytest.mark.slow
def test_failing_follower_reports_its_own_error(postgres):
    with Runs(declare(SINKS["rows"]), postgres.ledger_url) as box:
        load(box, singles(1, 2, 3, 666, 5, 6))
        with pytest.raises(TransformError, match="a bad fix"):
            backfill(box)
        assert leads(box) == [1, 4]
        assert [v for _, v in pairs(box, "rows")] == [10, 20, 30, 666, 5, 6]


@pytest.mark.slow
def test_batch_is_split_at_a_row_that_the_commit_refuses(postgres):
    with Runs(declare(SINKS["sums"]), postgres.ledger_url) as box:
        load(box, singles(1, 2, 3, 4, 5, 6, 77, 8))
        box.query("alter table sums add check (v_sum < 100)")
        with pytest.raises(Refused, match="transaction 7"):
            backfill(box)
        assert [v for _, v in pairs(box, "sums", "v_sum")] == [10, 20, 30, 40, 50, 60, 77, 8]
        assert box.verify() == []


@pytest.mark.slow
def test_crash_leaves_nothing_of_a_batch(postgres, monkeypatch):
    store = ledger_rows.store

    def crash(*arguments):
        store(*arguments)
        raise KeyboardInterrupt

    with Runs(declare(*SINKS.values()), postgres.ledger_url) as box:
        load(box, singles(1, 2, 3, 4))
        with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
            patch.setattr(ledger_rows, "store", crash)
            backfill(box)
        assert box.replayed() == [] and [v for _, v in pairs(box, "firsts")] == [1, 2, 3, 4]
        assert box.runner("day_1").work(box.process, box._open, 2, compute=computing_in(box)) is None
        assert leads(box) == [1] and [v for _, v in pairs(box, "firsts")] == [10, 20, 30, 40]
        assert box.verify() == []


@pytest.mark.slow
@pytest.mark.parametrize(("action", "expected"), [("cancel", 3), ("repeat", 300)])
def test_changes_to_the_queue_during_a_batch_count(postgres, action, expected):
    with Runs(declare(SINKS["rows"]), postgres.ledger_url) as box:
        load(box, singles(1, 2, 3, 4, 5))

        def process(begun):
            box.process(begun)
            if begun.claim.txid == 1:
                FACTORS["v"] = 100
                (replay.cancel_range if action == "cancel" else replay.ask)(box._ledger, box.spec, 3, 3, *AUDIT)

        runner = box.backfill(1)
        # After this, a repeated request changes nothing but the time of the queue entry.
        replay.ask(box._ledger, box.spec, 3, 3, *AUDIT)
        runner.begin()
        runner.work(process, box._open, compute=computing_in(box))
        assert dict(pairs(box, "rows"))[2] == expected
        assert box.verify() == []


@pytest.mark.slow
def test_gates_judge_each_transaction(postgres):
    with Runs(declare(SINKS["rows"]), postgres.ledger_url) as box:
        load(box, [*singles(1, 2, 3), [record(3, 4), UNREADABLE], *singles(5, 6)])
        box.deploy(box.spec.model_copy(update={"gates": [MaxDeadLetters(0.4)]}))
        with pytest.raises(Refused, match="transaction 4 is aborted"):
            backfill(box)
        assert box.replayed() == [1, 2, 3]


@pytest.mark.slow
def test_other_history_ends_a_batch(postgres):
    with Runs(declare(SINKS["rows"]), postgres.ledger_url) as box:
        load(box, singles(*range(7)))
        box.replay(4)
        backfill(box, since=box.query("select now()")[0]["now"])
        assert leads(box) == [1, 4, 4, 5]


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["condition", "copied append", "timeout"])
def test_interfaces_that_take_one_transaction(postgres, tmp_path, kind):
    sink = SINKS["rows"].model_copy(
        update={"to": (DeltaLake(str(tmp_path / "rows")),)} if kind == "copied append" else {}
    )
    gates = [Condition("always", "true")] * (kind == "condition")
    with Runs(
        declare(sink, gates=gates, timeout_seconds=600 if kind == "timeout" else None),
        postgres.ledger_url,
        deliver=True,
    ) as box:
        load(box, singles(1, 2, 3))
        backfill(box)
        assert leads(box) == [1, 2, 3]


def with_copy(tmp_path):
    return SINKS["lasts"].model_copy(update={"to": (DeltaLake(str(tmp_path / "lasts")),)})


@pytest.mark.slow
def test_erasure_of_a_follower_clears_the_log_of_its_lead(postgres, tmp_path):
    with Runs(declare(with_copy(tmp_path), keep_records="forever"), postgres.ledger_url, deliver=True) as box:
        load(box, [[record(k, 1)] for k in (1, 2, 777, 4)])
        runner = box.backfill(1)
        runner.begin()
        runner.work(box.process, box._open, compute=computing_in(box))
        erase_records(box._ledger, box.spec, {"k": "777"}, *AUDIT)
        box.commit()
        box.maintain()
        assert leads(box) == [1, 3] and pairs(box, "lasts") == [(1, 10), (2, 10), (4, 10)]
        assert box.query("select from ratchet.exchanged where key = '{777}'") == []


@pytest.mark.slow
def test_copy_gets_the_followers_without_the_log_of_changed_keys(postgres, tmp_path):
    with Runs(declare(with_copy(tmp_path)), postgres.ledger_url, deliver=True) as box:
        load(box, singles(1, 2, -3, 4))
        runner = box.backfill(1)
        runner.begin()

        def open_or_fail(*arguments):
            if box.replayed():
                raise KeyboardInterrupt
            return box._open(*arguments)

        with suppress(KeyboardInterrupt):
            runner.work(box.process, open_or_fail, compute=computing_in(box))
        # An erasure by key does this.
        box.query("delete from ratchet.exchanged where changed and key = '{0}'")
        box.query("update ratchet.destinations set lags_until = null")
        box.maintain()
        copy = DeltaTable(tmp_path / "lasts").to_pyarrow_table().to_pylist()
        assert leads(box) == [1] and sorted((row["k"], row["v"]) for row in copy) == [(0, 10), (1, 20), (3, 40)]


@pytest.mark.slow
def test_note_of_a_run_whose_replays_followed_another(postgres):
    with Runs(declare(SINKS["lasts"]), postgres.ledger_url) as box:
        load(box, [[record(k, 1, number)] for k, number in enumerate([1, 1, 2, 2, 2])])
        since, wide = box.query("select now()")[0]["now"], box.runner("wide")
        wide.submit(wide.plan_period(Period(day(1), day(3)), since, load=True), "a test")
        narrow = box.backfill(2, since)
        wide.begin()
        wide.work(box.process, box._open, compute=computing_in(box))
        assert "lasts: 5 rows changed" in box.settle(wide)[1]
        succeeded, note = box.complete(narrow)
        assert succeeded and "The changes to lasts in transactions 3 to 5 are in the note of the run that" in note


@pytest.mark.slow
def test_next_batch_is_computed_before_a_commit(postgres, monkeypatch):
    monkeypatch.setattr("ratchet.features.corrections.batches.selection.MAX_TRANSACTIONS", 2)
    with Runs(declare(SINKS["firsts"]), postgres.ledger_url) as box:
        load(box, singles(*range(10)))
        runner, committed_before = box.backfill(1), {}

        def compute(lead, works):
            committed_before[lead.claim.txid] = len(box.replayed())
            return computing_in(box)(lead, works)

        runner.begin()
        runner.work(box.process, box._open, lookahead=Lookahead(lambda *_: None, shares_jobs=True), compute=compute)
        assert committed_before == {1: 0, 4: 0, 7: 3} and leads(box) == [1, 4, 7, 10]
        assert pairs(box, "firsts") == [(k, 10 * k) for k in range(10)] and box.settle(runner)[0]


class TwoPartitions(Runs):
    """A record is in partition 1 if its value is odd."""

    def _partition_of(self, record):
        return record.value["v"] % 2

    def _topic(self, *_):
        offsets = super()._topic()
        return replace(offsets, beginning={0: 0, 1: 0}, stable={0: 0, 1: 0} | dict(offsets.stable))

    def _fetch(self, work):
        positions = [(r.partition, at) for r in work.ranges for at in range(r.from_offset, r.until_offset)]
        return batch_at({(p, at): self._records[at] for p, at in positions if self._partitions[at] == p})


def to_one_key(records: pa.Table) -> dict[str, pa.Table]:
    keys = pc.if_else(pc.greater_equal(records["v"], 100), pa.scalar(99, pa.int64()), records["k"])
    return {"lasts": records.set_column(records.column_names.index("k"), "k", keys)}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("values", "replayed"),
    [([2, 100, 4, 101, 6], (1, 5)), ([2, 4, 100, 6, 8], (1, 4)), ([2, 4, 100, 6, 8], (2, 5))],
    ids=["within the batch", "after it", "before it"],
)
def test_key_must_stay_in_one_partition(postgres, values, replayed):
    transactions = singles(*values)
    for outside in {1, 5} - {*replayed}:
        transactions[outside - 1] = [record(99, 1)]
    with TwoPartitions(declare(SINKS["lasts"]), postgres.ledger_url) as box:
        load(box, transactions)
        box.deploy(box.spec.model_copy(update={"transform": f"{__name__}:to_one_key"}))
        replay.ask(box._ledger, box.spec, *replayed, *AUDIT)
        runner = box.runner("queue")
        runner.begin(drains=True, replay_first=True)
        with pytest.raises(Refused, match="key 99 is in partition"):
            runner.work(box.process, box._open, compute=computing_in(box))
        assert box.verify() == []
