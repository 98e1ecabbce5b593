"""The replayed pipelines and their code change. Airflow's tasks import this module."""

from __future__ import annotations

import re

from benchmarks.end_to_end.specs import build_spec
from ratchet import Json, Pipeline, Topic

JOBS = "bench_jobs"
IMPORTS = "import pyarrow as pa\nimport pyarrow.compute as pc\n"
TRANSFORM = """
def add_{version}(records: pa.Table) -> dict[str, pa.Table]:
    scores = pc.add(records["score"], pa.scalar({version}, pa.int32()))
    return {{"{name}_rows": records.set_column(records.column_names.index("score"), "score", scores)}}
"""


def versioned_spec(
    name: str, sink: str, topic: str, columns: str, event_time: str | None, keeps_records: bool, version: int
) -> Pipeline:
    """Return a pipeline with default sizes that adds `version` to every score. Version 0 has no transform."""
    changes = {"schedule": "@daily", "transform": f"{JOBS}.{name}:add_{version}" if version else None}
    if event_time:
        changes["event_time"] = event_time
    if keeps_records:
        changes["keep_records"] = "forever"
    spec = build_spec(name, sink, topic, re.sub(r"\(\w+\) from \w+", "", columns), "")
    return spec.model_copy(update={**changes, "source": Topic(topic, value=Json(columns))})
