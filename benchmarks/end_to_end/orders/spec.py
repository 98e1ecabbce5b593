"""The pipeline. Airflow's tasks import this module, so it must import no more than a user's spec would."""

from __future__ import annotations

from datetime import timedelta

from ratchet import Accumulate, Append, Json, Pipeline, Sql, Topic

VALUE = (
    "id bigint not null, customer bigint, country string, placed_at timestamp, "
    "items array<struct<sku: string, quantity: int, cents: bigint>>"
)
_ITEMS = "from records lateral view explode(items) exploded as item"
_CENTS = "item.quantity * item.cents as cents"
_STATEMENTS = {
    "orders": "select id, customer, upper(country) as country, placed_at, size(items) as line_count from records",
    "lines": f"select id, item.sku, item.quantity, {_CENTS} {_ITEMS}",
    "revenue": f"select date(placed_at) as day, upper(country) as country, {_CENTS} {_ITEMS}",
}


def build_spec(name: str, kind: str, topic: str, transform: str) -> Pipeline:
    """Return a pipeline with the sinks `NAME_orders`, `NAME_lines` and `NAME_revenue`."""
    statements = {f"{name}_{sink}": statement for sink, statement in _STATEMENTS.items()}
    return Pipeline(
        name=name,
        source=Topic(topic, value=Json(VALUE)),
        transform=Sql(**statements) if kind == "sql" else transform,
        sinks=[
            Append(
                f"{name}_orders",
                columns="id bigint, customer bigint, country string, placed_at timestamp, line_count int",
            ),
            Append(f"{name}_lines", columns="id bigint, sku string, quantity int, cents bigint"),
            Accumulate(f"{name}_revenue", key="day date, country string", sum="cents bigint", count="n"),
        ],
        keep_records=timedelta(days=30),
    )
