"""A partition value cannot be empty."""

import os

from ratchet import Append, Files, Json, Pipeline, Topic
from tests.acceptance.transforms import HOLDS

FILES = Files(f"{os.environ.get(HOLDS, os.devnull)}/partitioned", partition_by="name")

PIPELINE = Pipeline(
    name="partitioned",
    source=Topic("partitioned", value=Json("id bigint, name string")),
    sinks=[Append("partitioned_rows", columns="id bigint, name string", to=FILES)],
    on_bad_row="dead_letter",
)
