"""Totals with a destination, which gain a sum once the test has created a file in Airflow's home."""

import os
from pathlib import Path

from ratchet import Accumulate, First, Json, Pipeline, Table, Topic

MARKER = "refunds_are_summed"
COLUMNS = "shop int not null, cents bigint"


def declare(sums):
    copy = Table("refund_report", database="ratchet_ledger")
    return Pipeline(
        name="refunds",
        source=Topic("refunds", value=Json(f"id int, {COLUMNS}")),
        sinks=[
            First("refunds", key="id int", columns=COLUMNS),
            Accumulate("refund_totals", of="refunds", key="shop int not null", sum=sums, count="n", to=copy),
        ],
        schedule=None,
    )


SUMMED = declare("cents bigint")
PIPELINE = SUMMED if Path(os.environ.get("AIRFLOW_HOME", ""), MARKER).exists() else declare(None)
