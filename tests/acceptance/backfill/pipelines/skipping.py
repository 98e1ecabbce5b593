from ratchet import Append, Json, Pipeline, Topic
from tests.acceptance.backfill import specs

COLUMNS = f"{specs.COLUMNS}, at timestamp"
PIPELINE = Pipeline(
    name="skipping",
    source=Topic("skipping", value=Json(f"pipeline string, {COLUMNS}")),
    transform=f"{specs.__name__}:transform",
    sinks=[Append("skipping_rows", columns=COLUMNS), specs.spec("skipping").sinks[1]],
    schedule="@daily",
    event_time="at",
    # An explicit size keeps the backlog from being cut by date.
    max_records=100,
    timezone="Europe/Berlin",
)
