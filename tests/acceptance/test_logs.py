"""The task logs of a healthy run, as Airflow serves them."""

import json
import re

import pytest

from .line import Line

pytestmark = pytest.mark.timeout(240)


def messages(pipeline: Line, run: str, task: str, map_index: int = -1) -> str:
    entries = json.loads(pipeline.log(run, task, map_index))["content"]
    return "\n".join(entry["event"] for entry in entries if entry.get("logger") == "ratchet")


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
    assert f"transaction {txid}: 30 rows for warm_rows, 7 rows for warm_sums, 2 dead letters" in commit
    assert re.search(r"The commit and any deliveries took \d+\.\d+ s", commit)
    assert f"transaction {txid} is committed" in settle
    for log in (begin, process, commit, settle):
        assert not re.search(r"\b(epoch|claim|vote|revision|attempt|sequence number|line\b)", log), log
