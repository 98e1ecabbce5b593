"""A DataFrame transform with module-level UDFs, and a committer in the same module."""

import os
from pathlib import Path

import pandas as pd
from pyspark.sql import functions as F
from pyspark.sql.types import LongType

HOLDS = Path(os.environ["RATCHET_TEST_HOLDS"])
if (HOLDS / "broken_import").exists():
    raise NameError("a typo")


def factor_of(pipeline, key):
    path = HOLDS / f"{pipeline}.factor"
    factor = int(path.read_text()) if path.exists() else 1
    if not factor:
        raise ValueError(f"no factor for {key}")
    return factor


@F.udf("bigint")
def factor(pipeline, key):
    return factor_of(pipeline, key)


@F.pandas_udf(LongType())
def product(a: pd.Series, b: pd.Series) -> pd.Series:
    return a * b


def udfs(records, name="udfs"):
    rows = records.withColumn("v", product("v", factor("pipeline", "k")))
    return {f"{name}_rows": rows, f"{name}_sums": rows}


def secret(records):
    return udfs(records, "secret")


def submitted(records):
    return udfs(records, "submitted")


def committer(batch):
    pass
