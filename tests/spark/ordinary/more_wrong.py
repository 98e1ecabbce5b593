"""Wrong transforms, written from the guide alone after the check was finished."""

import time

import pandas as pd
import pyarrow as pa
from pyspark.sql import functions as F

from ratchet import Accumulate

from .shop import case, countries

BATCH = "depends on"


@case("id bigint, amount double", BATCH)
def trim_outliers_by_quantile(df):
    (ceiling,) = df.approxQuantile("amount", [0.95], 0.0) or [0.0]
    return {"out": df.where(F.col("amount") < ceiling).select("id", "amount")}


@case("id bigint, day date", BATCH)
def keep_the_latest_day(df):
    latest = df.agg(F.max(F.to_date("at"))).first()[0]
    return {"out": df.withColumn("day", F.to_date("at")).where(F.col("day") == F.lit(latest))}


@case("id bigint, amount double", BATCH)
def drop_refunded_orders_by_list(df):
    refunded = [row.id for row in df.where("kind = 'refund'").select("id").collect()]
    return {"out": df.where(~F.col("id").isin(refunded))}


@case("id bigint, customer string", BATCH)
def subtract_refunds(df):
    payments, refunds = (df.where(F.col("kind") == kind).select("id", "customer") for kind in ("payment", "refund"))
    return {"out": payments.subtract(refunds)}


@case("id bigint, amount double", BATCH)
def compare_with_a_subquery(df):
    query = "select * from {orders} where amount > (select avg(amount) from {orders})"
    return {"out": df.sparkSession.sql(query, orders=df)}


@case("id bigint, loaded bigint", "_txn_time")
def stamp_the_load_in_a_udf(df):
    today = F.udf(lambda _: int(time.time()) // 86400, "bigint")
    return {"out": df.select("id", today("id").alias("loaded"))}


@case("id bigint, amount double", BATCH)
def impute_the_median_in_a_pandas_udf(df):
    @F.pandas_udf("double")
    def impute(amount: pd.Series) -> pd.Series:
        return amount.fillna(amount.median())

    return {"out": df.select("id", impute("amount").alias("amount"))}


@case(Accumulate("out", key="country string", sum="amount decimal(18,6)"), "repeats the record")
def total_over_unversioned_rates(df):
    rates = countries(df).unionByName(countries(df).where("country = 'fr'").withColumn("rate", F.lit(1.3)))
    converted = (F.col("amount") * F.col("rate")).cast("decimal(18,6)")
    return {"out": df.join(rates, "country").select("country", converted.alias("amount"))}


@case("id bigint, code int", BATCH)
def encode_categories_in_pandas(table: pa.Table):
    df = table.to_pandas()
    df["code"] = df["country"].astype("category").cat.codes.astype("int32")
    return {"out": pa.Table.from_pandas(df)}


@case("id bigint, amount double", BATCH)
def fill_forward_by_customer(table: pa.Table):
    df = table.to_pandas().sort_values("at")
    df["amount"] = df.groupby("customer")["amount"].ffill()
    return {"out": pa.Table.from_pandas(df, preserve_index=False)}


@case("id bigint, amount double", "_txn_time")
def keep_the_last_years_in_pandas(table: pa.Table):
    df = table.to_pandas()
    recent = df[df["at"] > pd.Timestamp.now(tz="UTC") - pd.Timedelta(days=20 * 365)]
    return {"out": pa.Table.from_pandas(recent, preserve_index=False)}
