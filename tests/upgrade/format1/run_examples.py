"""Runs the example pipelines on a local Spark, with the old or the current code: LEDGER_URL BROKERS RUN:CLEARS...

The run named "prepared" stops before its commit.
"""

import sys
from importlib.util import find_spec

from ratchet.specs import load_pipelines

from ratchet.spark.engine import driver_session

if find_spec("ratchet.protocol"):
    from ratchet.ledger.connection import Ledger
    from ratchet.ledger.work import Run
    from ratchet.legacy import process_slice
    from ratchet.protocol.begin import begin
    from ratchet.protocol.commit import commit
    from ratchet.protocol.votes import take_try
    from ratchet.source.kafka import Kafka
else:
    from ratchet.begin import begin
    from ratchet.commit import commit
    from ratchet.kafka import Kafka
    from ratchet.transaction import Run
    from ratchet.votes import take_try

    from ratchet.ledger import Ledger
    from ratchet.spark.engine import process_slice


def run_once(spark, ledger, properties, spec, run):
    with Kafka(properties) as kafka:

        def offsets(before, *known):
            return kafka.offsets(spec.source, before, *known) if known else kafka.offsets(spec.source.name)

        begun = begin(ledger, spec, run, offsets, lambda *_: True, 20)
    for part in begun.slices:
        process_slice(spark, ledger, spec, take_try(ledger, spec, begun.claim, part.number), properties)
    if run.run_id != "prepared":
        print(commit(ledger, spec, begun.claim).message)


def main(url, brokers, *runs):
    with Ledger(url) as ledger, driver_session("examples") as spark:
        for spec in load_pipelines().values():
            for run_id, clears in (run.split(":") for run in runs):
                run_once(spark, ledger, {"bootstrap.servers": brokers}, spec, Run(spec.name, run_id, int(clears)))


if __name__ == "__main__":
    main(*sys.argv[1:])
