"""Transforms that do not name the raw record."""

from pyspark.sql import functions as F


def orders(df):
    lines = df.drop("_n").select("*", F.posexplode("items").alias("_n", "item"))
    return {"orders": df, "lines": lines, "total": lines}


def open_orders(df):
    return {"rows": df.alias("o").where("o.a < 10").select("o.k", "o.a")}
