"""Gives each destination of a ledger a different history. `main` runs under the release before gaps were recorded."""

import sys
from datetime import timedelta
from importlib import import_module
from unittest.mock import patch

from ratchet import Accumulate, Append, Files, First, Json, Pipeline, Table, Topic
from ratchet.ledger.connection import Ledger
from ratchet.testing import Sandbox
from ratchet.values.endpoint import Endpoint

COLUMNS, AUDIT = "id bigint not null", ("the old reason", "ann")
EARLY = ["whole", "detached", "resumed", "skipping"]
LATE = [*EARLY, "added", "rebuilt"]


def pipeline(directory, tables, lakes=("lake",), **totals):
    sinks = [Append("entries", columns=COLUMNS, to=[Table(name, database="w") for name in tables])]
    sinks += [Append(name, columns=COLUMNS, into=Files(f"{directory}/{name}")) for name in lakes]
    sinks += [First("ids", key=COLUMNS, columns="n bigint")]
    sinks += [Accumulate("totals", of="ids", key=COLUMNS, count="c", to=Table("totals", database="w"), **totals)]
    source = Topic("t", value=Json(f"{COLUMNS}, n bigint"))
    return Pipeline(name="shop", source=source, sinks=sinks, keep_deltas=timedelta(0))


def main(url, warehouse, directory, kept):
    operate = {name: import_module(f"ratchet.operate.{name}") for name in ("destinations", "skip_row", "prune")}
    commands, spec = operate["destinations"], pipeline(directory, EARLY, ("lake", "retired"))

    def detach(address):
        commands.detach(box._ledger, "shop", address, *AUDIT)

    def attach(address, how):
        commands.attach(box._ledger, box.spec, address, commands.How(how), *AUDIT, box._open)

    def commit(number):
        box.commit([{"id": number, "n": 1}])

    box = Sandbox(spec, deliver=True, endpoints={"w": Endpoint(warehouse)})
    box.url, box._ledger = url, Ledger(url)
    box.deploy(spec)
    commit(1)
    box.deploy(pipeline(directory, LATE, ("lake", "retired")))
    attach("w:rebuilt", "anew")
    detach("w:detached")
    detach("w:resumed")
    commit(2)
    with patch("ratchet.protocol.commit.deliver_pending", return_value=[]):
        commit(3)
    operate["skip_row"].skip_row(box._ledger, box.spec, "w:skipping", {"id": "3"}, *AUDIT, box._open)
    detach(spec.sinks[2].into.address)
    attach(spec.sinks[1].into.address, "from here")
    attach("w:resumed", "from here")
    box.deploy(pipeline(directory, LATE))
    import_module("ratchet.operate.pauses").resume(box._ledger, box.spec, *AUDIT)
    box.replay(2)
    commit(4)
    if int(kept) < 4:
        list(import_module("ratchet.operate.upkeep").clean(box._ledger, box.spec))
        with patch.multiple(operate["prune"], KEPT=int(kept), MARKER_LEAD=1):
            operate["prune"].prune(box._ledger, box.spec, *AUDIT)
    assert box.verify() == []
    box.deploy(pipeline(directory, LATE, sum="n bigint"))


if __name__ == "__main__":
    main(*sys.argv[1:])
