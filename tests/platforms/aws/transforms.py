"""Transforms that query a lookup connection, and that a test can hold or fail."""

import os
import time
from contextlib import suppress
from pathlib import Path

import psycopg
import pyarrow as pa
from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from ratchet import lookup


def tables(rows: pa.Table) -> dict[str, pa.Table]:
    return {"cloudy_rows": rows.append_column("who", pa.array([_user("cloudy")] * len(rows)))}


def frames(rows: DataFrame) -> dict[str, DataFrame]:
    return {"submitted_rows": rows.withColumn("who", F.lit(_user("submitted")))}


def _user(pipeline: str) -> str:
    holds = Path(os.environ["RATCHET_TEST_HOLDS"])
    if (holds / f"{pipeline}.fail").exists():
        raise ValueError(f"careless: {lookup('db').url} {lookup('api').password}")
    with psycopg.connect(lookup("db").url) as conn:
        (user,) = conn.execute("select current_user").fetchone()
    with suppress(FileNotFoundError):
        held = (holds / f"{pipeline}.hold").rename(holds / f"{pipeline}.held.{os.getpid()}")
        while held.exists():
            time.sleep(0.1)
    return user
