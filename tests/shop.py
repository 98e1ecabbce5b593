"""Change events for examples/mirror.py, and the history view from its guide."""

from datetime import UTC, datetime

from ratchet.dev.stack import CHECKOUT
from ratchet.testing import Record

HISTORY_VIEW = (CHECKOUT / "docs/guides/debezium.md").read_text().rpartition("```sql")[2].partition("```")[0]


def event(table, op, key, second, **row):
    images = {"before": {"id": key}, "after": None} if op == "d" else {"before": None, "after": {"id": key, **row}}
    value = {**images, "op": op, "source": {"lsn": second * 8, "ts_ms": second * 1000}}
    return Record(value, key={"id": key}, topic=f"shop.public.{table}")


def at(second):
    return None if second is None else datetime.fromtimestamp(second, UTC)
