"""A triggered or scheduled run succeeds only when all that Kafka had at its start is committed."""

import os
from collections import Counter
from functools import partial
from random import Random

import pytest

from ratchet import Arrivals
from ratchet.errors import BrokerUnreachable
from ratchet.ledger.work import Run
from ratchet.operate import pauses
from ratchet.operate.actions import void
from ratchet.runs.runner import Runner
from ratchet.runs.target import Promise
from tests.ledger.runs.scheduler import Scheduler
from tests.ledger.staging import SPEC, a_try, head, prepare

SCHEDULES = int(os.environ.get("SCHEDULES", 2))


def declare(**changes):
    return SPEC.model_copy(update={"max_failures": 100, **changes})


def query(ledger, statement):
    with ledger.begin() as conn:
        return conn.exec_driver_sql(statement).all()


def loaded(ledger):
    """The end of each partition's visible rows."""
    return Counter(dict(query(ledger, "select _partition, max(_offset) + 1 from rows group by 1")))


def test_run_whose_transaction_has_everything_needs_no_request(ledger, log):
    log.stable = {0: 5, 1: 5}
    airflow = Scheduler(ledger, SPEC, log, 4)
    airflow.trigger()
    assert airflow.run_all() == ["success"]
    airflow.trigger()
    assert airflow.run_all() == ["success"] * 2
    assert query(ledger, "select run_id from ratchet.requests") == []


def test_run_without_new_records_waits_for_the_one_that_has_them(ledger, log):
    log.stable = {0: 5, 1: 5}
    airflow = Scheduler(ledger, SPEC, log, 4)
    first, second = airflow.trigger(), airflow.trigger()
    airflow.running()
    airflow.step(first)
    for _ in range(20):
        airflow.step(second)
    assert (second.state, head(ledger)) == ("running", 0)
    assert airflow.run_all() == ["success"] * 2 and loaded(ledger) == log.stable


@pytest.mark.parametrize("max_active_runs", [1, 6])
def test_run_loads_a_backlog_itself_only_if_no_other_can_start(ledger, log, max_active_runs):
    airflow = Scheduler(ledger, SPEC, log, max_active_runs)
    airflow.trigger()
    assert airflow.run_all() == ["success"] and loaded(ledger) == log.stable
    own = query(ledger, "select txid from ratchet.transactions where run_id = 'run_1'")
    assert len(own) == (5 if max_active_runs == 1 else 1)


@pytest.mark.slow
def test_ten_runs_with_one_transaction_in_flight_all_end(ledger, log):
    airflow = Scheduler(ledger, declare(max_in_flight=1), log, 3)
    for _ in range(10):
        airflow.trigger()
    assert airflow.run_all() == ["success"] * 10 and loaded(ledger) == log.stable


@pytest.mark.parametrize("ends", [True, False])
def test_open_kafka_transaction_is_awaited_for_15_minutes(ledger, log, ends):
    log.stable, log.end = {0: 5, 1: 5}, {0: 5, 1: 9}
    airflow = Scheduler(ledger, SPEC, log, 4)
    run = airflow.trigger()
    assert airflow.run_all(12) == ["running"]
    if ends:
        log.stable = dict(log.end)
        assert airflow.run_all() == ["success"] and loaded(ledger) == {0: 5, 1: 9}
    else:
        query(ledger, "update ratchet.requests set since = since - interval '15 min' returning 1")
        assert airflow.run_all() == ["failed"]
        assert "After 15 minutes, an open Kafka transaction blocks the records of t-1." in run.lines


def test_traffic_in_other_partitions_does_not_prolong_that_wait(ledger, log):
    log.stable, log.end = {0: 5, 1: 5}, {1: 9}
    airflow = Scheduler(ledger, SPEC.model_copy(update={"runs": Arrivals()}), log, 4)
    run = airflow.trigger()
    airflow.run_all(1)
    query(ledger, "update ratchet.requests set since = since - interval '15 min' returning 1")
    for _ in range(8):
        log.stable[0] += 1
        airflow.start_another()
        airflow.run_all(1)
    assert run.state == "failed" and "t-1" in run.lines[1]


@pytest.mark.slow
@pytest.mark.parametrize("moment", ["before the job", "after the vote"])
def test_request_continues_after_a_crash_has_emptied_its_stage(ledger, log, moment):
    log.stable = {0: 5, 1: 5}
    airflow = Scheduler(ledger, SPEC, log, 1)
    airflow.trigger()
    airflow.run_all()
    runner = Runner(ledger, SPEC, Run(SPEC.name, "run_1", 1), airflow.offsets, airflow.is_active)
    first = runner.begin()
    if moment == "after the vote":
        prepare(ledger, SPEC, first)
    else:
        a_try(ledger, first)
    for (table,) in query(ledger, "select tablename from pg_tables where schemaname = 'ratchet_stage'"):
        with ledger.begin() as conn:
            conn.exec_driver_sql(f'truncate ratchet_stage."{table}"')
    assert runner.work(partial(prepare, ledger, SPEC), None) is None
    revisions = query(ledger, "select state, epoch, failures from ratchet.transactions where revision > 0")
    assert revisions == [("COMMITTED", first.claim.epoch + 1, 0)] and loaded(ledger) == log.stable


def test_run_whose_transaction_is_voided_waits_for_the_earlier_ones(ledger, log):
    log.stable = {0: 15, 1: 15}
    airflow = Scheduler(ledger, SPEC, log, 2)
    first, second = airflow.trigger(), airflow.trigger()
    airflow.running()
    for run in (first, second, second):
        airflow.step(run)
    void(ledger, SPEC, 2, "bad records", "me")
    for _ in range(10):
        airflow.step(second)
    assert (second.state, head(ledger)) == ("running", 0)
    assert airflow.run_all() == ["success"] * 2


@pytest.mark.parametrize("during", [False, True])
@pytest.mark.parametrize(("promise", "state"), [(Promise.LOADED, "failed"), (Promise.UNLESS_PAUSED, "success")])
def test_pause_fails_only_a_triggered_run(ledger, log, promise, state, during):
    airflow = Scheduler(ledger, declare(max_in_flight=1), log, 1)
    log.stable = {0: 1, 1: 1}
    airflow.trigger()
    airflow.run_all()
    log.stable = {0: 50, 1: 50}
    run = airflow.trigger(promise)
    airflow.run_all(3 if during else 0)
    pauses.pause_at(ledger, SPEC, None, "an audit", "me")
    assert airflow.run_all()[-1] == state
    assert "an audit" in " ".join(run.lines) or (state, during) == ("success", False)


def test_run_that_adopts_work_while_kafka_is_down_does_not_succeed(ledger, log):
    def unreachable(*_):
        raise BrokerUnreachable("Kafka does not answer")

    airflow = Scheduler(ledger, SPEC, log, 4)
    lost = airflow.trigger()
    airflow.run_all(2)
    airflow.fail(lost)
    for each in airflow.runs:
        if each.state in ("queued", "running"):
            airflow.fail(each)
    runner = Runner(ledger, SPEC, Run(SPEC.name, "next"), unreachable, airflow.is_active, promise=Promise.LOADED)
    assert runner.begin().how == "adopted"
    assert "Kafka does not answer" in runner.request().failure


def test_cleared_run_keeps_its_target_and_replays_nothing(ledger, log):
    airflow = Scheduler(ledger, declare(max_in_flight=1), log, 1)
    run = airflow.trigger()
    airflow.run_all(3)
    airflow.fail(run)
    assert (run.state, head(ledger)) == ("failed", 1)
    wanted, log.stable = log.stable, {0: 90, 1: 90}
    run.run, run.state = Run(SPEC.name, run.run.run_id, 1), "queued"
    while run.state in ("queued", "running"):
        airflow.step(airflow.running()[0])
    assert run.state == "success" and loaded(ledger) == wanted
    assert query(ledger, "select txid from ratchet.transactions where revision > 0") == []


@pytest.mark.slow
@pytest.mark.parametrize("max_active_runs", [1, 4])
@pytest.mark.parametrize("seed", range(SCHEDULES))
def test_random_schedules_keep_both_promises(ledger, log, seed, max_active_runs):
    """Successful runs have their records, all runs end, and every commit is announced."""
    dice = Random(seed)
    log.stable = {0: 0, 1: 0}
    airflow = Scheduler(ledger, declare(max_in_flight=dice.choice([1, 2, 4])), log, max_active_runs)

    def step(run):
        airflow.step(run)
        if run.state == "success" and run.promise is not Promise.NONE:
            assert not Counter(run.wanted) - loaded(ledger), f"{run.run} has succeeded too early"

    for _ in range(50):
        chance, running = dice.random(), airflow.running()
        if chance < 0.15:
            ends = log.stable | log.end
            log.end = {partition: end + dice.choice([0, 3, 14]) for partition, end in ends.items()}
            log.stable = dict(log.end if dice.random() < 0.8 else log.stable)
        elif chance < 0.25 or not running:
            airflow.trigger(dice.choice([Promise.LOADED, Promise.UNLESS_PAUSED]))
        elif chance < 0.3:
            airflow.fail(dice.choice(running))
        else:
            step(dice.choice(running))
    log.stable |= log.end
    for _ in range(1_000):
        if dice.random() < 0.1:
            # The maintenance DAG.
            airflow.start_another()
        if not (running := airflow.running()):
            break
        step(dice.choice(running))
    assert not airflow.running()
    query(ledger, "update ratchet.announcements set sent_at = sent_at - interval '2 min' returning 1")
    assert airflow.announced | airflow.announce("maintenance") == set(range(1, head(ledger) + 1))
