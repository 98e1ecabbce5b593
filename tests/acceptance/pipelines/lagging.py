"""Records start its runs, and its keyed sink has a Delta Lake copy."""

import os
from datetime import timedelta

from ratchet import Arrivals, DeltaLake, Json, Pipeline, Topic, Upsert
from tests.acceptance.transforms import HOLDS

COPY = DeltaLake(f"{os.environ[HOLDS]}/lagging_lake")
PIPELINE = Pipeline(
    name="lagging",
    runs=Arrivals(min_records=1, min_interval=timedelta(0)),
    source=Topic("lagging", value=Json("k string, v bigint")),
    sinks=[Upsert("lagging_rows", key="v bigint not null", columns="k string", order="k", to=COPY)],
)
