"""Rows, last rows of keys, and sums go to a destination of every kind, and Spark writes the rows directly too."""

import os
from datetime import timedelta

from ratchet import (
    Accumulate,
    Append,
    Arrivals,
    Committer,
    Custom,
    DeltaLake,
    Files,
    First,
    Iceberg,
    Json,
    KafkaTopic,
    Pipeline,
    SqlTable,
    Table,
    Topic,
    TwoPhase,
    Upsert,
)
from tests.acceptance.transforms import HOLDS
from tests.proof.campaign.deployed import deployed

_VALUE = Json("owner string, balance bigint, region string, note string")
_ROWS = "id bigint, owner string, balance bigint not null, region string"
_HOME = f"{os.environ.get(HOLDS, os.devnull)}/sent"
_FIRST = Pipeline(
    name="sent",
    runs=Arrivals(),
    source=Topic("sent", key="id bigint", value=_VALUE, tombstones="delete"),
    transform="tests.proof.campaign.arrow_shapes:sent",
    sinks=[
        Append(
            "sent_rows", columns=_ROWS, to=[
                Table("sent.rows", database="elsewhere"), DeltaLake(f"{_HOME}/rows"),
                Files(f"{_HOME}/files", partition_by="region"), Iceberg("sent.rows", catalog="lakehouse"),
                SqlTable("sent_rows", database="maria"),
            ],
        ),
        Upsert(
            "sent_last", key="id bigint not null", columns="owner string, balance bigint, note string", to=[
                Table("sent.last", database="elsewhere"), DeltaLake(f"{_HOME}/last"), KafkaTopic("sent-last"),
                Iceberg("sent.last", catalog="lakehouse"),
            ],
        ),
        Accumulate(
            "sent_sums", of="records", key="shard int not null", sum="balance bigint", count="n", to=[
                Table("sent.sums", database="elsewhere"), DeltaLake(f"{_HOME}/sums"),
                Custom("tests.participants.key_files:KeyFiles", f"{_HOME}/keys"),
            ],
        ),
        First(
            "sent_first", key="id bigint", columns="owner string, balance bigint",
            to=SqlTable("sent_first", database="maria"),
        ),
        Accumulate(
            "sent_total", of="records", sum="balance bigint", count="n", to=Table("sent.total", database="elsewhere")
        ),
        Append("sent_files", columns=_ROWS, into=Files(f"{_HOME}/direct-files", partition_by="region")),
        Append("sent_delta", columns=_ROWS, into=DeltaLake(f"{_HOME}/direct-delta")),
        Append("sent_iceberg", columns=_ROWS, into=Iceberg("sent.direct", catalog="lakehouse")),
        Append(
            "sent_renamed", columns=_ROWS,
            into=TwoPhase("examples.renamed_files:RenamedFiles", f"{_HOME}/renamed", revisable=True),
        ),
    ],
    committers=[
        Committer("tests.proof.campaign.participants:count_changes", revisable=True, timeout=timedelta(minutes=5)),
    ],
    on_bad_row="dead_letter",
    max_records=40_000,
    slice_records=20_000,
    max_in_flight=2,
    lease_seconds=10,
    timeout_seconds=900,
    # No number of kills halts it, and none of commits that wait for a destination to be attached.
    max_failures=100_000,
)  # fmt: skip
VERSIONS = (
    _FIRST,
    # Only the transform is another one.
    _FIRST.model_copy(update={"transform": "tests.proof.campaign.shapes:sent_otherwise"}),
)
PIPELINE = deployed(VERSIONS)
