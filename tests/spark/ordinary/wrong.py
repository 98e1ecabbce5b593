"""Transforms whose rows depend on the batch or the attempt."""

import random
import time
import uuid
from datetime import UTC, date, datetime

import pandas as pd
import pyarrow as pa
from pyspark.sql import Window
from pyspark.sql import functions as F

from ratchet import Accumulate, First, Upsert

from .shop import case, countries, products

RECORD = ["_partition", "_offset"]
AMOUNTS = "id bigint, amount double"
OTHER_RECORDS, AGAIN = "beside other records", "when it runs again"
REPEATS = "repeats the record"


@case(AMOUNTS, "dropDuplicates.*First sink")
def deduplicated(df):
    return {"out": df.dropDuplicates(["id"])}


@case("id bigint", "dropDuplicates or distinct")
def distinct_after_select(df):
    return {"out": df.select("id").distinct()}


@case(AMOUNTS, "window function.*Upsert")
def latest_by_window(df):
    rank = F.row_number().over(Window.partitionBy("id").orderBy(F.desc("at")))
    return {"out": df.withColumn("rank", rank).where("rank = 1").select("id", "amount")}


@case(AMOUNTS, "window function")
def window_by_offset_alone(df):
    return {"out": df.withColumn("amount", F.sum("amount").over(Window.partitionBy("_offset")))}


@case(AMOUNTS, "aggregates across records.*Accumulate")
def grouped(df):
    return {"out": df.groupBy("id").agg(F.sum("amount").alias("amount"))}


@case(AMOUNTS, "aggregates across records")
def share_of_the_total(df):
    return {"out": df.crossJoin(df.agg(F.sum("amount").alias("total"))).withColumn("amount", F.expr("amount / total"))}


@case(AMOUNTS, "other records")
def payments_without_refunds(df):
    refunds = df.where("kind = 'refund'").select("id")
    return {"out": df.where("kind = 'payment'").join(refunds, "id", "left_anti")}


@case(AMOUNTS, "other records")
def payments_without_distinct_refunds(df):
    return {"out": df.join(df.where("kind = 'refund'").select("id").distinct(), "id", "left_anti")}


@case(AMOUNTS, "other records|aggregates")
def subquery_on_the_records(df):
    df.createOrReplaceTempView("orders")
    return {"out": df.sparkSession.sql("select * from orders where amount > (select avg(amount) from orders)")}


@case("country string", "other records")
def compared_without_the_named_position(df):
    return {"out": df.select("country").subtract(df.where("amount is null").select("country"))}


@case(First("out", key="row bigint", columns="id bigint"), "from all columns.*include _partition, _offset, _n")
def hash_of_all_columns_with_a_named_position(df):
    return {"out": df.withColumn("row", F.xxhash64(*df.columns))}


@case("id bigint, document string", "from all columns.*Leave them out")
def json_of_all_columns_with_a_named_position(df):
    rows = df.drop("customer").join(countries(df), "country")
    return {"out": rows.select("id", F.to_json(F.struct("*")).alias("document"))}


@case(AMOUNTS, "max_records")
def top_ten(df):
    return {"out": df.orderBy(F.desc("amount")).limit(10)}


@case("id bigint, name string", "reference table")
def reference_on_the_left(df):
    return {"out": countries(df).join(df, "country", "left").select("id", "name")}


@case(AMOUNTS, "other records")
def cogrouped(df):
    rows = df.select(*RECORD, "id", "amount")
    # A classic session itself rejects the same column on both sides.
    others = df.select(F.col("id").alias("other")).groupBy("other")
    return {"out": rows.groupBy("id").cogroup(others).applyInPandas(lambda left, _: left, rows.schema)}


@case("id bigint, loaded_at timestamp", r"now\(\).*_txn_time")
def clock_called_by_name(df):
    return {"out": df.withColumn("loaded_at", F.call_function("now"))}


@case("id bigint, day date", r"now\(\).*_txn_time")
def clock_in_a_string(df):
    return {"out": df.withColumn("day", F.lit("today").cast("date"))}


@case("id bigint, day date", r"column named current_date.*current_date\(\)")
def column_named_like_the_clock(df):
    return {"out": df.withColumn("current_date", F.to_date("at")).selectExpr("id", "current_date as day")}


@case("id bigint, noise double", r"uniform\(\)|rand\(\)")
def noise(df):
    return {"out": df.select("id", F.expr("cast(uniform(0, 10) as double) as noise"))}


@case("id bigint, key bigint", r"monotonically_increasing_id\(\)")
def surrogate_key(df):
    return {"out": df.withColumn("key", F.monotonically_increasing_id())}


@case("id bigint, loaded_at timestamp", AGAIN)
def python_clock(df):
    return {"out": df.select("id", F.lit(datetime.now(UTC)).alias("loaded_at"))}


@case("id bigint, day date", AGAIN)
def python_date(df):
    return {"out": df.select("id", F.lit(date.today()).alias("day"))}


@case(AMOUNTS, OTHER_RECORDS)
def filled_with_the_collected_mean(df):
    return {"out": df.fillna({"amount": df.agg(F.avg("amount")).first()[0] or 0})}


@F.pandas_udf("double")
def standardized(values: pd.Series) -> pd.Series:
    return (values - values.mean()) / values.std()


@case(AMOUNTS, OTHER_RECORDS)
def pandas_udf_with_a_mean(df):
    return {"out": df.select("id", standardized("amount").alias("amount"))}


@case("id bigint, token string", AGAIN)
def udf_with_a_uuid(df):
    return {"out": df.select("id", F.udf(lambda: str(uuid.uuid4()), "string")().alias("token"))}


def twice(reference):
    return reference.union(reference)


@case(Accumulate("out", key="name string", sum="id bigint"), REPEATS)
def doubled_total(df):
    return {"out": df.join(twice(countries(df)), "country").select("name", "id")}


@case(Accumulate("out", key="title string", sum="qty int"), REPEATS)
def doubled_total_of_lines(df):
    return {"out": df.select(F.inline("items")).join(twice(products(df)), "sku").select("title", "qty")}


@case("id bigint, tag string", REPEATS)
def doubled_before_explode(df):
    return {"out": df.join(twice(countries(df)), "country").select("id", F.explode("tags").alias("tag"))}


@case(Upsert("out", key="id bigint", columns="name string, at timestamp", order="at"), REPEATS)
def arbitrary_match(df):
    return {"out": df.join(twice(countries(df)), "country").select("id", "name", "at")}


def as_frame(table):
    return table.select([*RECORD, "id", "kind", "amount"]).to_pandas()


@case(AMOUNTS, OTHER_RECORDS)
def pandas_drop_duplicates(table: pa.Table):
    return {"out": pa.Table.from_pandas(as_frame(table).drop_duplicates("id", keep="last"))}


@case(AMOUNTS, OTHER_RECORDS)
def pandas_forward_fill(table: pa.Table):
    return {"out": pa.Table.from_pandas(as_frame(table).ffill())}


@case(AMOUNTS, OTHER_RECORDS)
def pandas_payments_without_refunds(table: pa.Table):
    frame = as_frame(table)
    refunded = frame.id.isin(frame.id[frame.kind == "refund"])
    return {"out": pa.Table.from_pandas(frame[(frame.kind == "payment") & ~refunded])}


@case("id bigint, day date", AGAIN)
def arrow_date(table: pa.Table):
    return {"out": table.append_column("day", pa.array([date.today()] * table.num_rows, pa.date32()))}


@case(AMOUNTS, AGAIN)
def arrow_sample(table: pa.Table):
    return {"out": table.filter(pa.array([random.random() < 0.5 for _ in range(table.num_rows)]))}


@case(AMOUNTS, "dropDuplicates")
def deduplicated_then_renamed(df):
    rows = df.dropDuplicates(["id"])
    return {"out": rows.toDF(*rows.columns)}


@case(AMOUNTS, "dropDuplicates")
def deduplicated_by_all_columns(df):
    return {"out": df.dropDuplicates()}


BY_ROW = First("out", key="row bigint", columns="tag string")


@case(BY_ROW, "reads _n after a generator.*posexplode")
def id_from_the_number_of_an_exploded_row(df):
    return {"out": df.withColumn("tag", F.explode("tags")).withColumn("row", F.xxhash64(*RECORD, "_n"))}


@case(BY_ROW, "reads _n after a generator")
def id_without_the_index(df):
    return {"out": df.select(F.xxhash64(*RECORD, "_n").alias("row"), F.posexplode("tags").alias("index", "tag"))}


@case(BY_ROW, "reads _n after a generator or union")
def id_from_the_number_of_a_united_row(df):
    rows = df.withColumn("tag", F.col("kind")).union(df.withColumn("tag", F.col("country")))
    return {"out": rows.withColumn("row", F.xxhash64(*RECORD, "_n"))}


@case("id bigint, day string", AGAIN)
def formatted_clock(df):
    return {"out": df.select("id", F.lit(time.strftime("%Y-%m-%d")).alias("day"))}


@case("id bigint, day date", AGAIN)
def pandas_clock(table: pa.Table):
    return {"out": pa.Table.from_pandas(as_frame(table).assign(day=pd.Timestamp.today().date()))}


@case(Accumulate("out", key="name string", sum="id bigint"), REPEATS)
def doubled_before_a_checkpoint(df):
    return {"out": df.join(twice(countries(df)), "country").localCheckpoint()}


@case("id bigint, whole bigint", "fills nulls from other rows")
def integers_filled_forward(df):
    @F.pandas_udf("bigint")
    def forward(values: pd.Series) -> pd.Series:
        return values.ffill()

    return {"out": df.select("id", forward(F.col("amount").cast("bigint")).alias("whole"))}
