"""Run with version 0.1.0: leaves transactions in every state. Transaction n of each pipeline reads batch n."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import nullcontext
from functools import partial
from pathlib import Path

import pytest

from ratchet import command
from ratchet.errors import SettingsError
from ratchet.spark.engine import driver_session

from .records import publish, refund_file
from .tasks import DagRun, delivery, ratchet


def write_history(run: Callable[..., DagRun]) -> None:
    publish(1)
    for pipeline in ("orders", "feed", "latest"):
        run(pipeline, "1").complete()

    publish(2)
    run("orders", "2").prepare()
    ratchet("void", "orders", "2", "--reason", "duplicate delivery")
    run("feed", "2").begin()
    run("latest", "2").prepare()
    run("latest", "2").fail()

    publish(3)
    run("orders", "3").complete()
    run("feed", "3").prepare()
    run("feed", "2").fail()

    refund_file(1).touch()
    run("orders", "1", clear_number=1).complete()

    # Committed in the ledger, but not delivered to any destination.
    publish(4)
    run("orders", "4").prepare()
    with pytest.raises(SettingsError):
        run("orders", "4").commit(delivery.nowhere)

    publish(5)
    run("orders", "5").prepare()

    # One slice has voted. The other has written its rows and stopped before voting.
    publish(6)
    run("orders", "6").begin()
    run("orders", "6").process(0)
    run("orders", "6").process(1, vote=False)
    run("orders", "6").fail()


if __name__ == "__main__":
    assert Path(command.__file__).is_relative_to(Path.cwd()), "the current code was imported instead of the release"
    ratchet("migrate")
    with driver_session("version 0.1.0") as spark, command.ledger_of_environment() as ledger:
        write_history(partial(DagRun, ledger, lambda _: nullcontext(spark)))
