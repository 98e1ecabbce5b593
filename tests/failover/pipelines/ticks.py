"""Closes every minute, and has a copied and a direct destination."""

import os
from datetime import timedelta

from ratchet import Accumulate, Append, DeltaLake, Json, Periods, Pipeline, Topic

LAKE, COLUMNS = os.environ["FAILOVER_LAKE"], "id int not null, minute timestamp not null"
PIPELINE = Pipeline(
    name="ticks",
    source=Topic("ticks", value=Json(COLUMNS)),
    sinks=[
        Append("copied", columns=COLUMNS, to=DeltaLake(f"{LAKE}/copied")),
        Append("direct", columns=COLUMNS, into=DeltaLake(f"{LAKE}/direct")),
        Accumulate("minutes", key="minute timestamp", count="n"),
    ],
    close=Periods("minute", every=timedelta(minutes=1), lateness=timedelta(seconds=30)),
    schedule="* * * * *",
)
