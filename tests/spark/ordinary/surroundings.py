"""Transforms that use Spark's cache, catalog and clock. Like most jobs, this module names no metadata."""

import os
from concurrent.futures import ThreadPoolExecutor
from datetime import date

from pyspark.sql import SparkSession
from pyspark.sql import functions as F
from pyspark.sql.functions import current_timestamp

RATES = "RATCHET_TEST_RATES"
"""Names the folder or table with the rates."""


def priced(df, rates):
    return {"out": df.join(rates, "currency", "left").select((F.col("amount") * F.col("rate")).alias("amount"))}


def rates_file(df):
    return df.sparkSession.read.parquet(os.environ[RATES])


def cached(df):
    return priced(df, rates_file(df).cache())


def persisted_in_a_thread(df):
    with ThreadPoolExecutor() as pool:
        return priced(df, pool.submit(rates_file(df).persist).result())


def catalog_table(df):
    return priced(df, df.sparkSession.table(os.environ[RATES]))


def catalog_table_of_the_reader(df):
    return priced(df, df.sparkSession.read.table(os.environ[RATES]))


def collected_from_a_subquery(df):
    query = "select * from (select * from identifier(:name))"
    rows = df.sparkSession.sql(query, {"name": os.environ[RATES]}).collect()
    return priced(df, df.sparkSession.createDataFrame(rows, "currency string, rate int"))


def cached_filter(df):
    return {"out": df.where("amount > 10").cache()}


def clock_functions(df):
    df = df.select("amount").withColumn("at", current_timestamp()).withColumn("day", F.current_date())
    return {"out": df.withColumn("seconds", F.unix_timestamp()).where(F.now() == F.localtimestamp())}


def clock_expressions(df):
    df = df.selectExpr("amount", "CURRENT_TIMESTAMP at", "(select current_date) as day")
    return {"out": df.withColumn("seconds", F.expr("unix_timestamp( )")).where("at = now() and day = curdate()")}


def clock_in_spark_sql(df):
    query = "select *, now() at, current_date day, unix_timestamp() seconds from {df} where length('current_date') = 12"
    return {"out": df.sparkSession.sql(query, df=df)}


def column_or_clock(df):
    return {"out": df.selectExpr("current_date as day")}


def with_the_usual_session(df):
    return priced(df, SparkSession.builder.appName("rates").getOrCreate().read.parquet(os.environ[RATES]).cache())


def stamped_by_python(df):
    rows = cached(df)["out"].withColumn("at", F.lit(date.today()).cast("timestamp"))
    return {"out": rows, "totals.of_amounts": rows, "dead_letters": df.where("amount < 0")}


def rejected_without_a_reason(df):
    rows = priced(df, rates_file(df).repartition(1))["out"]
    return {"out": rows.where("amount is not null"), "dead_letters": rows.where("amount is null")}


def todays_date(df):
    return {"out": df.select(F.current_date().alias("day"))}


def todays_date_in_berlin(df):
    return {"out": df.select(F.to_date(F.from_utc_timestamp(F.current_timestamp(), "Europe/Berlin")).alias("day"))}


def newest_day(df):
    newest = df.agg(F.max("day")).first()[0]
    return {"out": df.where(F.col("day") == newest)}


def guarded(df):
    return {"out": df.where(F.lit(not df.isEmpty()))}


def keyed_by_all_columns(df):
    return {"payments": df.withColumn("id", F.xxhash64(*df.columns))}


def rejected_in_pandas(df):
    def with_reason(batches):
        return (batch.assign(error="too small") for batch in batches)

    small = df.where("amount < 10").mapInPandas(with_reason, "amount int, error string")
    return {"out": df.where("amount >= 10"), "dead_letters": small}


def rejected_in_spark_sql(df):
    small = df.sparkSession.sql("select *, 'too small' as error from {df} where amount < 10", df=df)
    return {"out": df.where("amount >= 10"), "dead_letters": small}


def aliased(df):
    return {"out": df.alias("o").where("o.amount > 1")}


def mapped(df):
    return {"out": df.mapInArrow(lambda batches: batches, df.schema).where("amount > 1")}


def resilient_dataset(df):
    return {"out": df.where(F.lit(not df.rdd.isEmpty()))}
