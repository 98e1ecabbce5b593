"""Without `on_bad_row`, an empty partition value halts the pipeline."""

import os

from ratchet import Append, Files, Json, Pipeline, Topic
from tests.acceptance.transforms import HOLDS

FILES = Files(f"{os.environ.get(HOLDS, os.devnull)}/halting", partition_by="name")

PIPELINE = Pipeline(
    name="halting",
    source=Topic("halting", value=Json("id bigint, name string")),
    sinks=[Append("halting_rows", columns="id bigint, name string", to=FILES)],
    max_failures=1,
)
