"""The example, or its next version once the test has created a file in Airflow's home."""

import os
from pathlib import Path

from examples.evolving_orders import PIPELINE as ORIGINAL
from ratchet import Accumulate, Append, Json

MARKER = "orders_have_evolved"
AMOUNTS = "quantity bigint, amount decimal(14,4)"
COLUMNS = f"id bigint not null, customer string, {AMOUNTS}, coupon string"
EVOLVED = ORIGINAL.model_copy(
    update={
        "source": ORIGINAL.source.model_copy(update={"value": Json(COLUMNS, document="raw")}),
        "transform": "tests.acceptance.backfill.everyday.discounts:add_discounts",
        "lookups": ["ratchet_ledger"],
        "sinks": [
            Append("evolving_orders", columns=f"{COLUMNS}, discount int, raw json"),
            Accumulate("evolving_totals", key="customer string", sum=AMOUNTS, count="orders"),
        ],
    }
)
PIPELINE = EVOLVED if Path(os.environ.get("AIRFLOW_HOME", ""), MARKER).exists() else ORIGINAL
