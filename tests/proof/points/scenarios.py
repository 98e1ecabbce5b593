"""Scenarios: what a pipeline is asked to do while points are armed. Each sets it going and does not look back.

Whatever is killed, nobody helps: the pipeline has to finish by itself.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import suppress

from tests.until import until

from .victim import WANTED, Victim

Scenario = Callable[[Victim], object]
FIRST = "first"
"""The scenario of a pipeline that has never run: it registers its topic and creates its destinations."""
WORKING_SECONDS = 60
"""How long a scenario waits for a partly written transaction."""


class ScenarioTimeout(Exception):
    """The pipeline did not reach the state that a scenario needs."""


def flow(line: Victim) -> None:
    """Two transactions, the first of them held: the other is prepared before it and waits, then goes with it."""
    line.ask("hold")
    line.publish(145, bad=5)
    line.trigger()


def grown(line: Victim) -> None:
    """The topic has one partition more, with records."""
    line.publish(50, partition=line.grow())
    line.publish(60)
    line.trigger()


def alone(line: Victim) -> None:
    """Two transactions, one after the other."""
    line.publish(145, bad=5)
    line.trigger()


def idle(line: Victim) -> None:
    """A run finds no records and is skipped. In the other scenarios, that happens only in a race."""
    line.trigger()


def refused(line: Victim) -> None:
    """The transform refuses once."""
    line.ask("refuse")
    line.publish(60)
    line.trigger()


def failed(line: Victim) -> None:
    """The transform fails once, and another try of the same run would not help."""
    line.ask("fail")
    line.publish(60)
    line.trigger()


def gated(line: Victim) -> None:
    """A gate says no for a while."""
    line.shut(15)
    line.publish(60)
    line.trigger()


def revised(line: Victim) -> None:
    """A committed run is cleared."""
    row = line.newest("COMMITTED")
    if row is None:
        return flow(line)
    line.clear(row.run_id)


def rekeyed(line: Victim) -> None:
    """A committed run is cleared after code was deployed that makes other keys of the same records."""
    row = line.newest("COMMITTED")
    if row is None:
        return flow(line)
    line.deploy_the_other()
    line.clear(row.run_id)


def released(line: Victim) -> None:
    """A person has dead letters released; that code gives them up again, whoever is killed."""
    if not line.dead_letters():
        return flow(line)
    line.say("release", line.name, "--reason", WANTED)
    line.trigger()


def halved(line: Victim) -> None:
    """Of a committed run one task is cleared: that revision is given up."""
    row = line.newest("COMMITTED")
    if row is None:
        return flow(line)
    line.clear_task(row.run_id, "commit", downstream=False)


def lost(line: Victim) -> None:
    """A run that Airflow does not have holds a transaction."""
    line.publish(60)
    line.begin_as(f"lost_{time.time_ns()}")


def left(line: Victim) -> None:
    """Stages of what is committed are still there."""
    if not line.leave_a_stage():
        flow(line)


def late(line: Victim) -> None:
    """The deadline passes while a job works."""
    row = _working(line)
    line.pass_deadline(row.txid)


def forgotten(line: Victim) -> None:
    """A run that Airflow does not have holds a transaction, and its deadline passes."""
    line.publish(60)
    line.pass_deadline(line.begin_as(f"forgotten_{time.time_ns()}"))


def voided(line: Victim) -> None:
    """A person voids what a job works on."""
    row = _working(line)
    line.say("void", line.name, str(row.txid), "--reason", WANTED)
    line.forget()


def aborted(line: Victim) -> None:
    """A person aborts what a job works on."""
    row = _working(line)
    line.say("abort", line.name, str(row.txid), "--reason", WANTED)
    line.forget()


def retried(line: Victim) -> None:
    """A person lets a failed transaction be tried again."""
    line.publish(60)
    run_id = f"retried_{time.time_ns()}"
    txid = line.begin_as(run_id)
    line.settle_as(run_id)
    line.say("retry", line.name, str(txid))


def fed(line: Victim) -> None:
    """Another pipeline sends it records, two transactions of them."""
    until("the other one has sent a transaction", lambda: len(line.topic()) > 100, 300)
    line.trigger()


def _working(line: Victim):
    """Hold one slice and return its transaction once the other has voted, so that ending it leaves rows to remove.

    Raises ScenarioTimeout if there is none in time, as when its begin task was killed.
    """
    line.ask("hold")
    line.publish(60)
    line.trigger()
    deadline = time.monotonic() + WORKING_SECONDS
    while time.monotonic() < deadline:
        with suppress(AssertionError):
            row = line.partly_written()
            if row:
                return row
        time.sleep(0.1)
    raise ScenarioTimeout(f"no transaction was partly written within {WORKING_SECONDS} s")


EVERYWHERE: dict[str, Scenario] = {
    f.__name__: f
    for f in (flow, grown, idle, lost, refused, gated, failed, left, late, forgotten, voided, aborted, retried)
}
CLEARS: dict[str, Scenario] = {f.__name__: f for f in (revised, released, halved)}
"""Only where deltas are kept, and something is committed."""


def scenarios_of(pipeline: str) -> dict[str, Scenario]:
    """What a pipeline can be asked to do."""
    return {FIRST: alone if pipeline == "submit" else flow, **_repeatable(pipeline)}


def _repeatable(pipeline: str) -> dict[str, Scenario]:
    if pipeline == "compacting":
        return {"flow": flow, "lost": lost}
    if pipeline == "keeping":
        return {"flow": flow, "revised": revised, "aborted": aborted}
    if pipeline in ("sending", "direct"):
        return {"flow": flow, "revised": revised, "released": released}
    if pipeline.startswith("keyed"):
        return {"flow": flow, "rekeyed": rekeyed}
    if pipeline == "chained":
        return {"flow": flow, "released": released}
    if pipeline == "onward":
        return {"fed": fed}
    if pipeline == "submit":
        return {"alone": alone, "refused": refused, "failed": failed}
    return EVERYWHERE | CLEARS
