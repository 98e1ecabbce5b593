"""Three versions of a transform, which differ in the factor of each amount."""

from pyspark.sql import functions as F


def scaled(records, factor):
    # Each format imports the spec again, with other sinks.
    from .pipelines.shop import sinks

    changes = records.withColumn("amount", (F.col("amount") * factor).cast("decimal(12,2)"))
    orders = changes.where(~F.col("_deleted"))
    return {sink.name: changes if sink.name == "latest" else orders for sink in sinks if sink.name != "latest_totals"}


def negated(records):
    return scaled(records, -1)


def as_sent(records):
    return scaled(records, 1)


def doubled(records):
    return scaled(records, 2)
