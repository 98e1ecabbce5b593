"""The replayed pipelines and their code change. Airflow's tasks import this module."""

from __future__ import annotations

import re

from benchmarks.end_to_end.specs import build_spec
from ratchet import Accumulate, Json, Pipeline, Sql, Topic
from ratchet.spec import event_time as event_times

JOBS = "bench_jobs"
IMPORTS = "import pyarrow as pa\nimport pyarrow.compute as pc\n"
TRANSFORM = """
def add_{version}(records: pa.Table) -> dict[str, pa.Table]:
    scores = pc.add(records["score"], pa.scalar({version}, pa.int32()))
    return {{"{name}_rows": records.set_column(records.column_names.index("score"), "score", scores)}}


def frame_{version}(records):
    return {{"{name}_rows": records.withColumn("score", records["score"] + {version})}}
"""


def versioned_spec(
    name: str, sink: str, topic: str, columns: str, event_time: str, keeps_records: bool, version: int
) -> Pipeline:
    """Return a pipeline with default sizes that adds `version` to every score. Version 0 has no transform.

    The transform is SQL if the name ends in `_sql`, a DataFrame function if it ends in `_frame`, and otherwise an
    Arrow function. A First has totals.
    """
    changes: dict[str, object] = {
        "schedule": "@daily",
        # Earlier revisions have no name for Kafka's timestamp.
        "event_time": event_time if event_time != "_timestamp" or hasattr(event_times, "KAFKA_TIME") else None,
        "transform": f"{JOBS}.{name}:{'frame' if name.endswith('_frame') else 'add'}_{version}" if version else None,
    }
    if version and name.endswith("_sql"):
        others = "id, account, amount, kind" + ", paid_at" * ("paid_at" in columns)
        query = f"select {others}, score + {version} as score from records"  # noqa: S608 (constants only)
        changes["transform"] = Sql(**{f"{name}_rows": query})
    if keeps_records:
        changes["keep_records"] = "forever"
    spec = build_spec(name, sink, topic, re.sub(r"\(\w+\) from \w+", "", columns), "")
    if sink == "first":
        totals = Accumulate(f"{name}_totals", of=f"{name}_rows", key="account string", sum="score int")
        changes["sinks"] = [*spec.sinks, totals]
    return spec.model_copy(update={**changes, "source": Topic(topic, value=Json(columns))})
