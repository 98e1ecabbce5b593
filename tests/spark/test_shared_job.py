"""Small transactions that share a Spark job get the results of their own jobs."""

from functools import partial

import pyarrow as pa
import pyarrow.compute as pc
import pytest
from kafka import TopicPartition
from pyspark.sql import functions as F

from ratchet import Accumulate, Append, Sql
from ratchet.airflow.connect import FollowersJob, SharedJob
from ratchet.airflow.local_job import LocalJob
from ratchet.features.attempts import take_try, work_of
from ratchet.features.commits import commit
from ratchet.features.corrections.revise import revise
from ratchet.ledger.transactions import lock_pipeline, read_transaction
from ratchet.ledger.work import Run
from ratchet.operate import verify
from ratchet.operate.replays import release, replay
from ratchet.operate.replays.diff import differences
from ratchet.runs.runner import Runner
from ratchet.spark.dry_runs import DryRuns
from ratchet.spark.slice import write_computed
from ratchet.spark.trial import failing
from ratchet.spec.pipeline import DEAD_LETTERS

from .rig import SINK, address, numbered, spec_of

SINKS = [Append(SINK, columns="a int, at timestamp"), Accumulate("sums", sum="a int")]
TXIDS = 1, 2, 3
STATEMENTS = Sql(
    rows="select int(100 div (a - 50)) as a, _txn_time as at from records", sums="select 2 * a as a from records"
)


def stamped(records: pa.Table) -> dict[str, pa.Table]:
    return {SINK: records.append_column("at", records["_txn_time"]), "sums": records}


def over_tables(records: pa.Table) -> dict[str, pa.Table]:
    divided = pc.divide(pa.scalar(100, pa.int32()), pc.subtract(records["a"], pa.scalar(50, pa.int32())))
    return stamped(records.set_column(0, "a", divided))


def over_frames(records):
    rows = records.where("a <> 3").select(F.expr("int(100 div (a - 50)) as a"), F.col("_txn_time").alias("at"))
    return {SINK: rows, "sums": rows, DEAD_LETTERS: records.where("a = 3").withColumn("error", F.lit("three"))}


def moved(records):
    rows = records.withColumn("_offset", F.lit(0).cast("bigint")).withColumn("at", F.col("_txn_time"))
    return {SINK: rows, "sums": rows}


def limited(records):
    rows = records.limit(2).withColumn("at", F.col("_txn_time"))
    return {SINK: rows, "sums": rows}


def with_collected_time(records):
    row = records.select("_txn_time").first()
    rows = records.withColumn("at", F.lit(row and row[0]).cast("timestamp"))
    return {SINK: rows, "sums": rows}


def with_sparks_clock(records):
    rows = records.withColumn("at", F.current_timestamp())
    return {SINK: rows, "sums": rows}


def load(rig, transform, *last):
    """Commit three transactions, each with a dead letter, and return the spec with another transform."""
    topic = rig.topic()
    spec = spec_of(topic, stamped, "a int", SINKS)
    for txid in TXIDS:
        rig.send(topic, *numbered([txid, 40 + txid, *(last if txid == 3 else ())]), b"no json")
        (work,) = rig.begin(spec, f"load {txid}")
        rig.check(spec, work, rig.run(spec, work))
        commit(rig.ledger, spec, rig.claim)
    return spec.model_copy(update={"transform": address(transform) if callable(transform) else transform})


def committed(rig, spec):
    with rig.ledger.begin() as conn:
        return [work_of(conn, spec, read_transaction(conn, spec.name, txid)) for txid in TXIDS]


def start_replays(rig, spec):
    with rig.ledger.begin() as conn:
        line = lock_pipeline(conn, spec.name)
        claims = [revise(conn, spec, line, txid, Run("dag", "replay")) for txid in TXIDS]
    return {claim: take_try(rig.ledger, spec, claim, 0) for claim in claims}


@pytest.mark.slow
@pytest.mark.parametrize(
    "transform", [over_tables, *(pytest.param(each, marks=pytest.mark.all) for each in (STATEMENTS, over_frames))]
)
def test_results_equal_those_of_separate_jobs(rig, spark_connect, transform):
    spec = load(rig, transform)
    runs = DryRuns(rig.spark, spec, rig.servers)
    assert (*runs.encode_many(committed(rig, spec)),) == TXIDS
    together = list(differences(rig.ledger, spec, runs, *TXIDS))
    assert together == list(differences(rig.ledger, spec, runs.__call__, *TXIDS))
    assert not any(each.fails or each.sinks[0].is_same for each in together)

    works = start_replays(rig, spec)
    job = SharedJob(spark_connect.spark, spec, [*works.values()], rig.ledger, rig.servers)
    assert "3 of 3" in job.run()
    for claim, work in works.items():
        write = partial(write_computed, spec, work, job.results[work.token], rig.ledger.url, rig.servers)
        LocalJob(spec, work, rig.ledger, rig.servers, write).run()
        commit(rig.ledger, spec, claim)
    assert all(sink.is_same for each in differences(rig.ledger, spec, runs, *TXIDS) for sink in each.sinks)
    with rig.ledger.begin() as conn:
        times = "select count(*), count(distinct at) from rows join ratchet.transactions on txid = _txid"
        rows = 5 if transform is over_frames else 6
        assert conn.exec_driver_sql(f"{times} where revision = 0 and txn_time = at").one() == (rows, 3)

    check = verify.recompute(rig.ledger, spec, None, run_many=runs.recompute_many)
    assert (check.checked, check.faults) == (3, ())
    alone = partial(failing, spec, ledger_url=rig.ledger.url, endpoints={}, spark=rig.spark)
    trials = partial(release.trials, rig.ledger, spec, first=None, last=None, errors="")
    assert list(trials(None, failing_many=runs.failing_many)) == list(trials(alone))


@pytest.mark.slow
@pytest.mark.parametrize("transform", [over_tables, pytest.param(over_frames, marks=pytest.mark.all)])
def test_batch_has_the_results_of_separate_jobs(rig, spark_connect, transform):
    spec, leads = load(rig, transform), []

    def process(begun):
        leads.append(begun.claim.txid)
        rig.process(spec, take_try(rig.ledger, spec, begun.claim, 0))

    def compute(lead, works):
        job = FollowersJob(spark_connect.spark, spec, works, rig.ledger, rig.servers)
        job.run()
        return lambda: job.outputs

    replay.ask(rig.ledger, spec, 1, 3, "a test", "me")
    runner = Runner(rig.ledger, spec, Run("p", "queue"), partial(rig.client.offsets, spec.source), lambda *_: True)
    runner.begin(drains=True, replay_first=True)
    assert runner.work(process, None, compute=compute) is None and leads == [1]
    with rig.ledger.begin() as conn:
        own_time = "join ratchet.transactions on (txid, revision, txn_time) = (_txid, 0, at)"
        values = conn.exec_driver_sql(f"select a from rows {own_time} order by _offset").scalars().all()  # noqa: S608
    assert values == [-2, -11, -2, -12, *([] if transform is over_frames else [-2]), -14]
    separately = DryRuns(rig.spark, spec, rig.servers).__call__
    assert all(sink.is_same for each in differences(rig.ledger, spec, separately, *TXIDS) for sink in each.sinks)
    assert [fault for check in verify.verify(rig.ledger, spec) for fault in check.faults] == []


@pytest.mark.all
def test_failures_are_left_to_separate_jobs(rig):
    spec = load(rig, over_tables, 50)
    runs = DryRuns(rig.spark, spec, rig.servers)
    assert [*runs.encode_many(committed(rig, spec))] == [1, 2]
    *good, bad = differences(rig.ledger, spec, runs, *TXIDS)
    assert "divide by zero" in bad.fails and not any(each.fails for each in good)
    # With these, a transaction's rows would depend on the others.
    for transform in (moved, limited):
        other = spec.model_copy(update={"transform": address(transform)})
        assert not DryRuns(rig.spark, other, rig.servers).encode_many(committed(rig, other))
    rig.client.admin.delete_records({TopicPartition(spec.source.title, 0): 1})
    assert 1 not in runs.encode_many(committed(rig, spec))


@pytest.mark.all
@pytest.mark.parametrize(
    "transform",
    [
        with_collected_time,
        with_sparks_clock,
        Sql(rows="select a, now() as at from records", sums="select a from records"),
    ],
)
def test_time_is_each_transactions_own(rig, transform):
    spec = load(rig, transform)
    results = differences(rig.ledger, spec, DryRuns(rig.spark, spec, rig.servers), *TXIDS)
    assert [(each.fails, each.sinks[0].changed) for each in results] == [(None, 0)] * 3
