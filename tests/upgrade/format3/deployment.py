"""A pipeline that both the earlier and the current code run. As a script, it writes the state to upgrade."""

from __future__ import annotations

import pickle
import sys
from decimal import Decimal
from itertools import count
from pathlib import Path
from unittest.mock import patch

import ratchet
from ratchet import Accumulate, Append, DeltaLake, Files, First, Iceberg, Json, Pipeline, Table, Topic, Upsert
from ratchet.ledger.connection import Ledger
from ratchet.testing import Endpoint, Sandbox

from ..format2.readers import Deployment

if __name__ == "__main__":
    from ratchet.operate.destinations import How, attach, detach
    from ratchet.operate.erase import erase
else:
    from ratchet.operate.deletion.erase import erase
    from ratchet.operate.delivery.destinations import How, attach, detach

KEY, VALUES = "customer string not null", "id bigint not null, amount decimal(12,2)"
CUSTOMERS = "Zoë", "Ann", "李", "Bo", "Cy", "Di", "Ed", "Flo", "Gus", "Hal"
ERASED, REBUILT, DETACHED = 201, "warehouse:orders", "warehouse:totals"


def batch(txid: int, sign: int = 1) -> list[dict]:
    """Return a transaction's records. Each customer occurs in up to three transactions."""
    return [
        {"id": 100 * txid + n, "customer": CUSTOMERS[txid - 1 + n % 3], "amount": sign * (Decimal("7.25") - txid * n)}
        for n in range(4)
    ]


def spec_of(home: Path) -> Pipeline:
    def lakes(name: str) -> list:
        return [DeltaLake(str(home / "delta" / name)), Iceberg(f"shop.{name}", catalog="lakehouse")]

    def stores(name: str) -> list:
        return [Table(name, database="warehouse"), *lakes(name)]

    columns, amount = f"{KEY}, {VALUES}", "amount decimal(12,2)"
    direct = dict(zip(("delta", "iceberg", "files"), [*lakes("direct"), Files(str(home / "files"))], strict=True))
    # The earlier release has no `of`, and this one requires it beside a First.
    totals = {"sum": amount, "min": amount, "max": amount} | ({} if __name__ == "__main__" else {"of": "records"})
    sinks = [
        Append("orders", columns=columns, to=[*stores("orders"), Files(str(home / "csv"), format="csv")]),
        Accumulate("totals", key=KEY, count="orders", to=stores("totals"), **totals),
        Upsert("latest", key=KEY, columns=VALUES, order="id", to=stores("latest")),
        First("earliest", key=KEY, columns=VALUES),
        *(Append(f"into_{kind}", columns=columns, into=into) for kind, into in direct.items()),
    ]
    return Pipeline(name="shop", source=Topic("shop", value=Json(columns)), sinks=sinks)


class SharedSandbox(Sandbox):
    """A Sandbox in an existing database, whose topic is saved for the next process. Entering it migrates."""

    def __init__(self, deployment: Deployment):
        endpoints = {
            "warehouse": Endpoint(deployment.warehouse_url),
            "lakehouse": Endpoint("", extra=deployment.catalog),
        }
        super().__init__(spec_of(deployment.home), deliver=True, endpoints=endpoints)
        self.url, self._saved = deployment.ledger_url, deployment.home / "topic.pickle"

    def __enter__(self):
        if self._saved.exists():
            self._records, self._offsets, run = pickle.loads(self._saved.read_bytes())
            self._partitions = [0] * len(self._records)
            self._runs = count(run)
        self._ledger = self._stack.enter_context(Ledger(self.url))
        self.deploy(self._declared)
        return self

    def save(self) -> None:
        self._saved.write_bytes(pickle.dumps((self._records, self._offsets, next(self._runs))))

    def attach(self, address: str, how: How) -> None:
        attach(self._ledger, self.spec, address, how, "a test", "me", self._open)


def write_history(box: SharedSandbox) -> None:
    box.commit(batch(1))
    box.commit(batch(2))
    box.replay(1, batch(1, -1))
    erase(box._ledger, box.spec, "orders", {"id": str(ERASED)}, "a request", "me")
    box.attach(REBUILT, How.ANEW)
    box.commit(batch(3))
    detach(box._ledger, "shop", DETACHED, "an outage", "me")
    box.commit([*batch(4), "malformed"])
    with patch("ratchet.protocol.commit.follow", return_value=[]):
        box.commit(batch(5))
    box.save()


if __name__ == "__main__":
    assert Path(ratchet.__file__).is_relative_to(Path.cwd()), "the current code was imported instead of the release"
    with SharedSandbox(Deployment(Path(sys.argv[1]), *sys.argv[2:], brokers="")) as sandbox:
        write_history(sandbox)
