"""The pipeline's transform, committer and custom destination."""

import json
from pathlib import Path

import psycopg
import pyarrow as pa

from ratchet import lookup
from ratchet.participants import Batch, Context, Delivery, Mark

SETUP = "create table balances (city text primary key, amount numeric not null)"


def look_up_cities(orders: pa.Table) -> dict[str, pa.Table]:
    """The connection's extra names the sinks, which change during a sequence."""
    warehouse = lookup("warehouse")
    with psycopg.connect(warehouse.url) as conn:
        cities = conn.execute("select city, route from cities order by id").fetchall()
    for name, values in zip(("city", "route"), zip(*cities, strict=True), strict=True):
        orders = orders.append_column(name, pa.array(values).take(orders["city_id"]))
    return dict.fromkeys(warehouse.extra["sinks"], orders)


def update_balances(batch: Batch) -> None:
    for sign, rows in ((1, batch.added("sink_0")), (-1, batch.removed("sink_0"))):
        for row in list(rows):
            batch.execute(
                "insert into balances values (%s, %s) "
                "on conflict (city) do update set amount = balances.amount + excluded.amount",
                [row["city"], sign * row.get("amount", row.get("amount_sum"))],
            )


class JsonLines:
    """Stores any sink's rows in one file. It is correct only for a single process that is never killed."""

    def __init__(self, context: Context):
        self.key = context.key
        self.rows, self.marker = Path(context.target, "rows.jsonl"), Path(context.target, "marker")

    def mark(self) -> Mark | None:
        return Mark(*json.loads(self.marker.read_text())) if self.marker.exists() else None

    def apply(self, at: Mark | None, to: Mark, batch: Delivery) -> None:
        if self.mark() != at:
            return
        new = [row for rows in batch for row in rows.to_pylist()]
        rows = [json.loads(line) for line in self.rows.read_text().splitlines()] if self.rows.exists() else []
        if self.key:
            changed = [[row[column] for column in self.key] for row in new]
            rows = [row for row in rows if [row[column] for column in self.key] not in changed]
        elif batch.replaces:
            rows = [row for row in rows if row["_txid"] != batch.txid]
        rows += [row for row in new if row["_txid"] is not None]
        self.rows.parent.mkdir(exist_ok=True)
        self.rows.write_text("".join(json.dumps(row, default=str) + "\n" for row in rows))
        self.marker.write_text(json.dumps([to.step, to.token]))
