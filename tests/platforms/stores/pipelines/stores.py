"""A destination for each login. The last three refuse their rows."""

import os

from ratchet import Append, DeltaLake, Files, Json, Pipeline, SqlTable, Topic

AZURE = os.environ.get("TEST_CONTAINER_URL", "abfss://lake@account.dfs.core.windows.net")
COPIES = [
    Files(f"{AZURE}/lake/files", store="by_key"),
    SqlTable("sent", database="shop"),
    Files(f"{AZURE}/lake/denied", store="read_only"),
    DeltaLake(f"{AZURE}/lake/unsafe", store="principal"),
    Files("gs://lake/unsafe", store="google"),
]
PIPELINE = Pipeline(
    name="stores",
    source=Topic("stores", value=Json("k string, v bigint")),
    sinks=[
        Append("direct_rows", columns="v bigint", into=DeltaLake(f"{AZURE}/lake/rows", store="by_sas")),
        Append("copied_rows", columns="v bigint", to=COPIES),
    ],
)
