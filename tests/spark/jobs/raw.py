"""Transforms that read the raw record."""

from pyspark.sql import functions as F


def by_name(df):
    return {"rows": df.withColumn("b", F.col("_record.value").cast("string"))}


def by_python(df):
    return by_name(df.mapInArrow(lambda batches: batches, df.schema))


def by_checkpoint(df):
    return by_name(df.localCheckpoint(eager=False))


def after_an_action(df):
    df.first()
    return by_name(df)
