"""Lake tables with upkeep, a direct Kafka sink and automatic pruning, with retention scaled to the soak's length."""

import os
from datetime import timedelta

from ratchet import Accumulate, Append, Arrivals, DeltaLake, Iceberg, Json, KafkaTopic, Pipeline, Topic
from ratchet.destinations.iceberg import expiry
from ratchet.operate import prune
from tests.acceptance.transforms import HOLDS

# A soak has too few commits to reach the real limits. Airflow's tasks get these when they load the spec.
prune.KEPT, prune.BATCH, expiry.MAX_SNAPSHOTS = 1, 2, 2

_MINUTES, _HOME = float(os.environ["MINUTES"]), os.environ[HOLDS]
_COLUMNS = "id bigint, customer string, cents bigint"

PIPELINE = Pipeline(
    name="lakes",
    runs=Arrivals(),
    source=Topic("lakes", value=Json(_COLUMNS)),
    sinks=[
        Append(
            "lakes_rows",
            columns=_COLUMNS,
            to=[DeltaLake(f"{_HOME}/copied", upkeep=True), Iceberg("soak.copied", catalog="lakehouse", upkeep=True)],
        ),
        Append("lakes_delta", columns=_COLUMNS, into=DeltaLake(f"{_HOME}/direct", upkeep=True)),
        Append("lakes_iceberg", columns=_COLUMNS, into=Iceberg("soak.direct", catalog="lakehouse", upkeep=True)),
        Append("lakes_kafka", columns=_COLUMNS, into=KafkaTopic("lakes-out", key="customer")),
        Accumulate("lakes_sums", key="customer string", sum="cents bigint"),
    ],
    keep_deltas=timedelta(minutes=_MINUTES / 10),
    keep_history=timedelta(minutes=_MINUTES / 10),
    max_records=round(8_000 * _MINUTES),
    max_in_flight=2,
)
