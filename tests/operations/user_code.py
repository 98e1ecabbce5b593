"""The pipeline's committer and custom destination."""

import json
from pathlib import Path

from ratchet.participants import Batch, Context, Delivery, Mark

SETUP = "create table balances (city text primary key, amount numeric not null)"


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
