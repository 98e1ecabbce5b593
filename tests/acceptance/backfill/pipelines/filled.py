from ratchet import Append, First, Json, Pipeline, Topic
from tests.acceptance.backfill.specs import COLUMNS

PIPELINE = Pipeline(
    name="filled",
    source=Topic("filled", value=Json(COLUMNS)),
    sinks=[
        Append("filled_rows", columns=COLUMNS),
        First("filled_first", key="k string", columns="id bigint, v bigint"),
    ],
    schedule="@daily",
    max_records=6,
)
