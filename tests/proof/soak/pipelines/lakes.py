"""Lake tables with upkeep, a direct Kafka sink and automatic pruning, with retention scaled to the soak's length."""

import os
from datetime import timedelta

from ratchet import Accumulate, Append, Arrivals, DeltaLake, Iceberg, Json, KafkaTopic, Pipeline, Topic
from ratchet.destinations.iceberg import expiry
from ratchet.operate.deletion import auto_prune, prune
from tests.acceptance.transforms import HOLDS


def _lower_limits() -> None:
    """A soak has too few commits to reach the real limits."""
    prune.KEPT, prune.BATCH, expiry.MAX_SNAPSHOTS = 1, 2, 2
    auto_prune.MAX_BATCHES, expiry.MIN_AGE_MS = 50, 0


if "SOAK_MINUTES" in os.environ:
    # Only the soak's own processes have the variable, and Airflow's tasks begin by loading this spec.
    _lower_limits()

_MINUTES, _HOME = float(os.environ.get("SOAK_MINUTES", "30")), os.environ.get(HOLDS, os.devnull)
_RETENTION = timedelta(minutes=min(3, _MINUTES / 10))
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
    keep_deltas=_RETENTION,
    keep_history=_RETENTION,
    max_records=round(8_000 * _MINUTES),
    max_in_flight=2,
)
