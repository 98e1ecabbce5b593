"""The task logs of a healthy run, as Airflow serves them."""

import json
import re

import pytest

from .line import Line

pytestmark = pytest.mark.timeout(240)


def messages(pipeline: Line, run: str, task: str, map_index: int = -1) -> str:
    entries = json.loads(pipeline.log(run, task, map_index))["content"]
    return "\n".join(entry["event"] for entry in entries if entry.get("logger") == "ratchet")


@pytest.mark.all
def test_skipped_run_says_why(warm: Line):
    assert warm.ended(warm.trigger()) == "success"
    run = warm.trigger()
    assert warm.ended(run) == "success"
    assert re.match("ratchet: Skipped: .*record", warm.note(run))


@pytest.mark.all
def test_healthy_run_logs_results_without_internals(warm: Line):
    warm.publish(30, bad=2)
    run = warm.trigger()
    assert warm.ended(run) == "success"
    txid = warm.transaction(run).txid
    start, end = warm.range(txid)
    begin, commit, settle = (messages(warm, run, task) for task in ("begin", "commit", "settle"))
    process = messages(warm, run, "process", 0)

    assert f"Offsets of slice 0: warm-0[{start},{end})" in begin
    assert f"processing 32 offsets on Spark connection {warm.spec.spark}: warm-0[{start},{end})" in process
    assert re.search(r"read 32 records in \d+\.\d+ s", process)
    for figure in f"Loaded transaction {txid}: 32 records read, 2 new dead letters.", "warm_rows: 30 inserted.":
        assert figure in commit and figure in warm.note(run)
    assert re.search(r"The commit and any deliveries took \d+\.\d+ s", commit)
    assert f"transaction {txid} is committed" in settle
    for log in (begin, process, commit, settle):
        assert not re.search(r"\b(epoch|claim|vote|revision|attempt|sequence number|line\b)", log), log
