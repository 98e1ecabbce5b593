"""Run with version 0.1.0: loads the topic in one transaction."""

from contextlib import nullcontext

from ratchet import command
from ratchet.spark.engine import driver_session
from tests.upgrade.format2.tasks import DagRun, ratchet

if __name__ == "__main__":
    ratchet("migrate")
    with driver_session("version 0.1.0") as spark, command.ledger_of_environment() as ledger:
        DagRun(ledger, lambda _: nullcontext(spark), "prices", "old").complete()
