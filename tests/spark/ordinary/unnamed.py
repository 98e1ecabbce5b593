"""Transforms of a module that names no metadata. They must equal a batch job over the source's columns alone.

This docstring mentions _record and _key, which does not count.
"""

from functools import reduce

import pandas as pd
import pyarrow as pa
import pyarrow.compute as pc
from pyspark.sql import functions as F

from ratchet import Accumulate, First

from .shop import COUNTRIES, PRODUCTS, case, countries, products

AMOUNTS, DOCUMENTS = "id bigint, amount double", "id bigint, document string"
REPEATS = "repeats the record at partition 0"


class Settings:
    """Neither an attribute of `self`, a comment about _offset, nor the end of a formatted word names a column."""

    def __init__(self, table):
        self._timestamp, self._headers = f"{table}_key", "{}_record".format(table)  # noqa: UP032


@case("id bigint, fingerprint bigint")
def hash_of_all_columns(df):
    return {"out": df.select("id", F.xxhash64(*df.columns).alias("fingerprint"))}


@case(DOCUMENTS)
def json_without_a_dropped_column(df):
    return {"out": df.drop("customer").select("id", F.to_json(F.struct("*")).alias("document"))}


@case(DOCUMENTS)
def json_of_a_qualified_star(df):
    rows = df.alias("o").join(countries(df), "country")
    return {"out": rows.select("id", F.to_json(F.struct("o.*")).alias("document"))}


@case(DOCUMENTS)
def json_of_the_frames_star(df):
    return {"out": df.select("id", F.to_json(F.struct(df["*"])).alias("document"))}


@case(AMOUNTS)
def complete_rows(df):
    return {"out": df.where(reduce(lambda a, b: a & b, (F.col(name).isNotNull() for name in df.columns)))}


@case(DOCUMENTS)
def json_after_spark_sql(df):
    df.createOrReplaceTempView("orders")
    rows = df.sparkSession.sql("select /*+ coalesce(1) */ * from orders where amount > 20")
    return {"out": rows.select("id", F.to_json(F.struct(*rows.columns)).alias("document"))}


@case(AMOUNTS)
def argument_of_spark_sql(df):
    paid = df.sparkSession.sql("select * from {orders} where kind = :kind", {"kind": "payment"}, orders=df)
    return {"out": paid.unionByName(df.where("kind = 'refund'"))}


@case(DOCUMENTS)
def view_read_as_a_table(df):
    df.createOrReplaceTempView("orders")
    return {"out": df.sparkSession.table("orders").select("id", F.to_json(F.struct("*")).alias("document"))}


@case(DOCUMENTS, "computes a value from .* without naming it")
def json_of_a_star_in_a_view(df):
    df.createOrReplaceTempView("orders")
    return {"out": df.sparkSession.sql("select *, to_json(struct(*)) as document from orders")}


@case(AMOUNTS, "dropDuplicates or distinct")
def distinct_rows_of_a_view(df):
    return {"out": df.sparkSession.sql("select distinct * from {orders}", orders=df)}


@case(AMOUNTS, "dropDuplicates or distinct")
def distinct_records(df):
    return {"out": df.distinct()}


@case(First("out", key="id bigint", columns="amount double"), "Remove that call, because sink 'out' is a First")
def deduplicated_before_a_first(df):
    return {"out": df.dropDuplicates(["id"])}


@case(AMOUNTS)
def rest_of_the_records(df):
    return {"out": df.exceptAll(df.where("amount > 50"))}


@case("country string", "other records")
def countries_without_a_null_amount(df):
    frames = {"every": df.select("country"), "some": df.where("amount is null").select("country")}
    return {"out": df.sparkSession.sql("select * from {every} except select * from {some}", **frames)}


@case(AMOUNTS)
def rest_of_the_records_in_sql(df):
    query = "select * from {df} except all select * from {df} where amount > 50"
    return {"out": df.sparkSession.sql(query, df=df)}


@case("id bigint, title string")
def exploded_and_joined_after_a_subtraction(df):
    rest = df.subtract(df.where("amount > 50"))
    return {"out": rest.select("id", F.inline("items")).join(products(df), "sku")}


@case(Accumulate("out", key="title string", sum="qty int"), REPEATS)
def doubled_before_a_view(df):
    lines = df.select(F.inline("items")).join(products(df).union(products(df)), "sku")
    return {"out": df.sparkSession.sql("select * from {lines}", lines=lines)}


@case(AMOUNTS)
def checkpointed(df):
    return {"out": df.where("amount > 20").localCheckpoint().select("id", "amount")}


@case("id bigint, name string")
def aliased_and_returned_whole(df):
    return {"out": df.alias("o").join(countries(df).alias("c"), F.col("o.country") == F.col("c.country"))}


@case(AMOUNTS)
def mapped_with_its_own_schema(df):
    return {"out": df.mapInPandas(lambda batches: (batch.dropna() for batch in batches), df.schema)}


@case("id bigint, tag string")
def exploded_then_mapped(df):
    def shout(batches):
        for batch in batches:
            yield batch.set_column(1, "tag", pc.utf8_upper(batch["tag"]))

    return {"out": df.select("id", F.explode("tags").alias("tag")).mapInArrow(shout, "id bigint, tag string")}


@case("id bigint, name string")
def keys_looked_up_in_pandas(df):
    def look_up(batches):
        for batch in batches:
            yield pd.DataFrame({"country": batch.country, "name": batch.country.str.upper()})

    names = df.select("country").distinct().mapInPandas(look_up, "country string, name string")
    return {"out": df.join(names, "country").select("id", "name")}


def merged(rows, reference, schema):
    return rows.mapInPandas(lambda batches: (batch.merge(reference) for batch in batches), schema)


def lines_with_titles(df, products):
    reference = pd.DataFrame(products, columns=["sku", "title", "price"])[["sku", "title"]]
    return {"out": merged(df.select(F.inline("items")), reference, "sku string, qty int, title string")}


BY_TITLE = Accumulate("out", key="title string", sum="qty int")


@case(BY_TITLE)
def totals_of_lines_merged_in_pandas(df):
    return lines_with_titles(df, PRODUCTS)


@case(BY_TITLE, REPEATS)
def doubled_lines_merged_in_pandas(df):
    return lines_with_titles(df.where("size(items) = 2 and items[0].sku <> items[1].sku"), [PRODUCTS[0]] * 2)


@case(Accumulate("out", key="name string", sum="id bigint"), REPEATS)
def doubled_by_a_merge_in_mapped_batches(df):
    reference = pd.DataFrame([*COUNTRIES, COUNTRIES[0]], columns=["country", "name", "rate"])
    return {"out": merged(df.select("id", "country"), reference, "id bigint, country string, name string, rate double")}


@case(Accumulate("out", key="country string", sum="id bigint"), REPEATS)
def doubled_by_a_loop(table: pa.Table):
    codes = [code for code, *_ in (*COUNTRIES, COUNTRIES[0])]
    matches = [row for row, country in enumerate(table["country"].to_pylist()) for code in codes if code == country]
    return {"out": table.take(pa.array(matches, pa.int64()))}


@case(AMOUNTS, "reads .offset, but its DataFrame has only the metadata that its own modules name.*METADATA = ")
def name_that_is_computed(df):
    return {"out": df.where(F.col("_" + "offset") > 3)}


@case(AMOUNTS, "writes data.*dead_letters")
def rejected_rows_written_aside(df):
    df.where("amount is null").write.mode("append").format("noop").save()
    return {"out": df}


@case(AMOUNTS, "writes data.*dead_letters")
def rejected_rows_inserted_aside(df):
    df.sparkSession.sql("with bad as (select * from {df} where amount is null) insert into rejects table bad", df=df)
    return {"out": df}


@case(AMOUNTS, "caches a table")
def table_cached_in_sql(df):
    countries(df).createOrReplaceTempView("countries")
    df.sparkSession.sql("/* small */ CACHE LAZY TABLE countries")
    return {"out": df}


@case(AMOUNTS, "caches a table")
def table_cached_in_the_catalog(df):
    countries(df).createOrReplaceTempView("countries")
    df.sparkSession.catalog.cacheTable("countries")
    return {"out": df}
