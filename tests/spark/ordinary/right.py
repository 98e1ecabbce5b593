"""Transforms whose rows depend only on their own record and on reference data."""

import logging
import time
from datetime import UTC, date, datetime
from functools import reduce

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.compute as pc
from pyspark.sql import DataFrame, Window
from pyspark.sql import functions as F

from ratchet import Accumulate, First

from .shop import COUNTRIES, case, countries, products

RECORD = ["_partition", "_offset"]
LINES = "id bigint, sku string, qty int"
PRICED = "id bigint, sku string, total double"


@case("id bigint, cents bigint")
def select_columns(df):
    return {"out": df.select("id", (F.col("amount") * 100).cast("bigint").alias("cents"))}


@case("order_id bigint, customer string")
def select_expressions(df):
    return {"out": df.selectExpr("id as order_id", "upper(trim(customer)) as customer").where("order_id > 1")}


@case("order_id bigint, who string")
def renamed_with_to_df(df):
    return {"out": df.select("id", "customer").toDF("order_id", "who")}


@case("id bigint, amount double, size string")
def cleaned(df):
    size = F.when(F.col("amount") > 50, "large").otherwise("small")
    rows = df.filter(df.kind == "payment").select("id", "amount").na.fill({"amount": 0}).withColumn("size", size)
    return {"out": rows.dropna()}


@case("id bigint, channel string, score int")
def parsed_json(df):
    return {"out": df.select("id", F.from_json("payload", "channel string, score int").alias("p")).select("id", "p.*")}


@case("id bigint, amount double")
def dropped_metadata(df):
    return {"out": df.drop(*(name for name in df.columns if name.startswith("_")))}


@case(LINES)
def exploded(df):
    return {"out": df.select("id", F.explode("items").alias("item")).select("id", "item.sku", "item.qty")}


@case("id bigint, tag string")
def exploded_in_place(df):
    return {"out": df.withColumn("tag", F.explode_outer("tags"))}


@case("id bigint, tag string, sku string")
def exploded_twice(df):
    return {"out": df.withColumn("tag", F.explode("tags")).select("id", "tag", F.inline("items"))}


@case("id bigint, position int, tag string")
def exploded_with_index(df):
    return {"out": df.select("id", F.posexplode("tags").alias("position", "tag")).where("tag <> 'gift'")}


@case("id bigint, tag string")
def numbered_by_hand(df):
    return {"out": df.select(*RECORD, "id", F.posexplode("tags").alias("_n", "tag"))}


@case(First("out", key="row bigint", columns="tag string"))
def id_from_the_index(df):
    rows = df.select("*", F.posexplode("tags").alias("index", "tag"))
    return {"out": rows.withColumn("row", F.xxhash64(*RECORD, "_n", "index"))}


@case("id bigint, source_row int, tag string")
def number_copied_before_exploding(df):
    rows = df.withColumn("source_row", F.col("_n")).withColumn("tag", F.explode("tags"))
    return {"out": rows.withColumn("source_row", F.col("source_row") + 1)}


@case("id bigint, tag string")
def distinct_within_the_record(df):
    return {"out": df.select(*RECORD, "id", F.explode("tags").alias("tag")).distinct()}


@case("id bigint, field string, value string")
def unpivoted(df):
    return {"out": df.unpivot(["id", *RECORD], ["customer", "country"], "field", "value")}


@case("id bigint, name string")
def joined_by_name(df):
    return {"out": df.join(F.broadcast(countries(df)), "country", "left").select("id", "name")}


@case("id bigint, euros double")
def joined_with_aliases(df):
    rows = df.alias("o").join(countries(df).alias("c"), F.col("o.country") == F.col("c.country"))
    return {"out": rows.select("o.id", (F.col("o.amount") * F.col("c.rate")).alias("euros"))}


@case("id bigint, amount double, name string")
def joined_with_qualified_star(df):
    rows = df.select("id", "amount", "country").where("id > 0").alias("o").join(countries(df).alias("c"), "country")
    return {"out": rows.select("o.*", "c.name")}


@case("id bigint, name string")
def joined_on_the_right(df):
    names = countries(df)
    return {"out": names.join(df, names.country == df.country, "right").select(df.id, names.name)}


@case("id bigint")
def anti_joined_to_a_blocklist(df):
    return {"out": df.join(countries(df).where("rate > 1.15"), "country", "left_anti").select("id")}


@case("id bigint, band string")
def joined_on_a_range(df):
    bands = df.sparkSession.createDataFrame([("low", 0, 50), ("high", 50, 999)], "band string, lo int, hi int")
    return {"out": df.crossJoin(bands).where("amount >= lo and amount < hi").select("id", "band")}


@case(PRICED)
def exploded_then_joined(df):
    lines = df.select("id", F.explode("items").alias("item")).select("id", "item.*").join(products(df), "sku")
    return {"out": lines.select("id", "sku", (F.col("qty") * F.col("price")).alias("total"))}


@case("id bigint, name string, tag string")
def joined_then_exploded(df):
    return {"out": df.join(countries(df), "country").select("id", "name", F.explode("tags").alias("tag"))}


@case(Accumulate("out", key="title string, name string", sum="qty int"))
def totals_of_two_joins(df):
    rows = df.join(countries(df), "country").withColumn("item", F.explode("items"))
    rows = rows.join(products(df).hint("merge"), F.col("item.sku") == F.col("sku"))
    return {"out": rows.select("title", "name", "item.qty")}


@case("id bigint, name string")
def joined_to_the_latest_reference_row(df):
    rank = F.row_number().over(Window.partitionBy("country").orderBy(F.desc("rate")))
    latest = countries(df).union(countries(df)).withColumn("rank", rank).where("rank = 1").dropDuplicates(["country"])
    return {"out": df.join(latest, "country").select("id", "name")}


@case("id bigint, share double")
def joined_to_a_reference_total(df):
    total = countries(df).agg(F.sum("rate").alias("total"))
    return {"out": df.crossJoin(total).select("id", (F.col("amount") / F.col("total")).alias("share"))}


@case("id bigint, name string")
def looked_up_by_distinct_keys(df):
    names = df.select("country").distinct().join(countries(df), "country")
    return {"out": df.join(names, "country", "left").select("id", "name")}


@case("id bigint, name string")
def looked_up_by_collected_keys(df):
    keys = [row.country for row in df.select("country").distinct().collect()]
    return {"out": df.join(countries(df).where(F.col("country").isin(keys)), "country").select("id", "name")}


@case("id bigint, name string")
def salted_join(df):
    salted = countries(df).withColumn("salt", F.explode(F.sequence(F.lit(0), F.lit(3))))
    rows = df.withColumn("salt", (F.rand() * 4).cast("int")).join(salted, ["country", "salt"])
    return {"out": rows.select("id", "name")}


@case("id bigint, account string, amount double")
def debits_and_credits(df):
    debits = df.select("id", F.col("customer").alias("account"), (-F.col("amount")).alias("amount"))
    return {"out": debits.unionByName(df.select("id", "amount", F.lit("shop").alias("account")))}


@case("id bigint, amount double")
def split_and_united(df):
    parts = [df.where(F.col("kind") == kind).withColumn("amount", F.col("amount") * sign) for kind, sign in SIGNS]
    return {"out": reduce(DataFrame.union, parts)}


SIGNS = [("payment", 1), ("refund", -1)]


@case("id bigint, qty bigint")
def grouped_within_the_record(df):
    lines = df.withColumn("item", F.explode("items"))
    return {"out": lines.groupBy(*RECORD, "id").agg(F.sum("item.qty").alias("qty"))}


@case("id bigint, qty bigint")
def grouped_by_the_whole_position(df):
    lines = df.select(*RECORD, "_n", "id", F.explode("items").alias("item"))
    return {"out": lines.groupBy(*RECORD, "_n", "id").agg(F.sum("item.qty").alias("qty"))}


@case("id bigint, row bigint")
def hash_of_all_columns_but_the_position(df):
    return {"out": df.withColumn("row", F.xxhash64(*df.drop(*RECORD, "_n").columns))}


@case(LINES)
def ranked_within_the_record(df):
    rank = F.row_number().over(Window.partitionBy(*RECORD).orderBy(F.desc("qty"), "sku"))
    return {"out": df.select("*", F.inline("items")).withColumn("rank", rank).where("rank <= 2")}


@case("id bigint, qty int")
def summed_with_a_lambda(df):
    return {"out": df.select("id", F.aggregate("items", F.lit(0), lambda total, item: total + item.qty).alias("qty"))}


@case("id bigint, hour timestamp")
def tumbling_window_column(df):
    return {"out": df.select("id", F.window("at", "1 hour").start.alias("hour"))}


@case("id bigint, tag string")
def sorted_and_repartitioned(df):
    return {"out": df.select("id", F.explode("tags").alias("tag")).repartition(3, "tag").orderBy("id")}


@case("id bigint")
def unused_audit_columns(df):
    return {"out": df.withColumn("loaded_at", F.current_timestamp()).withColumn("row_id", F.expr("uuid()"))}


@case("id bigint, note string")
def awkward_literals(df):
    return {"out": df.select("id", F.concat(F.lit("a) line\nGlobalLimit, ["), "customer").alias("note"))}


@case("id bigint, amount double")
def guarded_and_logged(df):
    started = time.time()
    if df.isEmpty():
        logging.getLogger(__name__).info("no orders at %s", datetime.now(UTC))
    logging.getLogger(__name__).info("%d orders in %f s", df.count(), time.time() - started)
    return {"out": df.select("id", "amount")}


@case("id bigint, double_amount double")
def spark_sql_with_a_cte(df):
    df.createOrReplaceTempView("orders")
    query = "with paid as (select * from orders where kind = 'payment') select *, amount * 2 double_amount from paid"
    return {"out": df.sparkSession.sql(query)}


@case("id bigint, name string")
def spark_sql_with_a_join(df):
    df.createOrReplaceTempView("orders")
    countries(df).createOrReplaceTempView("countries")
    return {"out": df.sparkSession.sql("select * from orders o join countries c on o.country = c.country")}


@F.udf("string")
def initials(name):
    return name.strip()[0].upper()


@F.pandas_udf("double")
def with_tax(amount: pd.Series) -> pd.Series:
    return np.round(amount.fillna(0) * 1.19, 2)


@case("id bigint, initials string, gross double")
def plain_and_pandas_udfs(df):
    return {"out": df.select("id", initials("customer").alias("initials"), with_tax("amount").alias("gross"))}


@case("id bigint, customer string")
def mapped_in_pandas(df):
    def tidy(batches):
        for batch in batches:
            yield batch.assign(customer=batch.customer.str.strip().str.title())

    rows = df.select(*RECORD, "id", "customer")
    return {"out": rows.mapInPandas(tidy, rows.schema)}


@case(First("out", key="id bigint", columns="day date"))
def first_of_each_id(df):
    return {"out": df.where(F.to_date("at") >= date(2026, 3, 1)).select("id", F.to_date("at").alias("day"))}


@case("id bigint, amount double")
def arrow_filter(table: pa.Table):
    return {"out": table.filter(pc.field("amount") > 20)}


@case("id bigint, name string")
def arrow_join(table: pa.Table):
    names = pa.table([*zip(*COUNTRIES, strict=True)], names=["country", "name", "rate"])
    return {"out": table.select([*RECORD, "id", "country"]).join(names, "country")}


@case("id bigint, score double")
def pandas_model(table: pa.Table):
    frame = table.select([*RECORD, "id", "amount"]).to_pandas()
    features = np.column_stack([frame.id, frame.amount.fillna(0)]).astype("float32")
    frame["score"] = (features @ np.float32([0.3, 0.7])).astype("float64")
    return {"out": pa.Table.from_pandas(frame.sort_values("score"))}


@case("id bigint, tags string")
def pandas_explode(table: pa.Table):
    frame = table.select([*RECORD, "id", "tags"]).to_pandas().explode("tags").dropna(subset="tags")
    frame["_n"] = frame.groupby(RECORD).cumcount()
    return {"out": pa.Table.from_pandas(frame, preserve_index=False)}


@case("id bigint, amount double")
def dropped_nulls(df):
    return {"out": df.where("id > 0").na.drop().replace(0, -1)}


@case("id bigint, tag string")
def filled_then_exploded(df):
    return {"out": df.fillna(0).withColumn("tag", F.explode("tags"))}


@case("id bigint, qty bigint")
def filled_then_grouped(df):
    return grouped_within_the_record(df.fillna(0))


@case("id bigint, tag string")
def exploded_then_renamed(df):
    rows = df.withColumn("tag", F.explode("tags"))
    return {"out": rows.toDF(*(name.lower() for name in rows.columns))}


@case(LINES)
def exploded_then_semi_joined(df):
    return {"out": df.select("id", F.inline("items")).join(products(df).hint("merge"), "sku", "left_semi")}


@case("id bigint, note string")
def literal_like_a_function(df):
    return {"out": df.select("id", F.concat("customer", F.lit(" and other user(s)")).alias("note"))}


@case("id bigint, is_large boolean, root double")
def pandas_udfs_on_null_integers(df):
    @F.pandas_udf("boolean")
    def is_large(values: pd.Series) -> pd.Series:
        return values > 10

    @F.pandas_udf("double")
    def root(values: pd.Series) -> pd.Series:
        return np.sqrt(values)

    whole = F.col("amount").cast("bigint")
    return {"out": df.select("id", is_large(whole).alias("is_large"), root(whole).alias("root"))}


@case("id bigint, tax double")
def matches_summed_within_the_record(df):
    taxes = df.sparkSession.createDataFrame(
        [("us", 0.0625), ("us", 0.25), ("de", 0.125)], "country string, rate double"
    )
    return {"out": df.join(taxes, "country").groupBy(*RECORD, "id").agg(F.sum(df.amount * taxes.rate).alias("tax"))}
