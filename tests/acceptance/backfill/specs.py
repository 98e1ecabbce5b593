"""The pipelines' common spec. Commit 837a62c5 imports this module too."""

import os
import time
from pathlib import Path

import pyarrow as pa
import pyarrow.compute as pc

from ratchet import Accumulate, Append, Json, Pipeline, Topic

COLUMNS = "id bigint, k string, v bigint"


def spec(name, to=(), transform=f"{__name__}:transform", **options):
    return Pipeline(
        name=name,
        source=Topic(name, value=Json(f"pipeline string, {COLUMNS}")),
        transform=transform,
        sinks=[
            Append(f"{name}_rows", columns=COLUMNS, to=to),
            Accumulate(f"{name}_sums", key="k string", sum="v bigint"),
        ],
        **options,
    )


def transform(records: pa.Table) -> dict[str, pa.Table]:
    """Multiply `v` by a factor from a file, which stands for lookup data that the code hash cannot see."""
    name = records["pipeline"][0].as_py()
    path = Path(os.environ["RATCHET_TEST_HOLDS"], f"{name}.factor")
    is_first = pc.min(records["id"]).as_py() == 0
    while path.with_suffix(".wait").exists() or (is_first and path.with_suffix(".wait_first").exists()):
        time.sleep(0.1)
    factor = int(path.read_text()) if path.exists() else 1
    rows = records.drop_columns("v").append_column("v", pc.multiply(records["v"], factor))
    return {f"{name}_rows": rows, f"{name}_sums": rows}
