"""Right transforms, written from the guide alone after the check was finished."""

from functools import reduce
from itertools import chain

import numpy as np
import pandas as pd
import pyarrow as pa
from pyspark.sql import DataFrame, Window
from pyspark.sql import functions as F

from .shop import PRODUCTS, case, countries, products


@case("id bigint, channel string, score int, region string")
def flatten_json_and_map_codes(df):
    regions = F.create_map(*map(F.lit, chain(*{"de": "EU", "fr": "EU", "us": "NA"}.items())))
    parsed = df.withColumn("body", F.from_json("payload", "channel string, score int")).select("*", "body.*")
    parsed = parsed.drop("body", "payload").withColumn("region", regions[F.col("country")])
    return {"out": parsed.na.fill({"region": "other"})}


@case("id bigint, customer string, fingerprint string")
def hash_all_business_columns(df):
    business = df.select("id", "kind", "customer", "amount")
    business = business.toDF(*[name.upper() for name in business.columns])
    hashed = business.withColumn("fingerprint", F.sha2(F.concat_ws("||", *business.columns), 256))
    return {"out": hashed.select(F.col("ID").alias("id"), F.col("CUSTOMER").alias("customer"), "fingerprint")}


@case("id bigint, account string, amount double")
def post_both_sides_of_the_journal(df):
    paid = df.dropna(subset=["amount"])
    sides = [
        paid.select("id", F.lit(account).alias("account"), (F.col("amount") * sign).alias("amount"))
        for account, sign in [("cash", 1), ("revenue", -0.8), ("tax", -0.2)]
    ]
    return {"out": reduce(DataFrame.union, sides)}


@case("id bigint, metric string, value double")
def melt_measures(df):
    wide = df.select("id", "amount", F.size("items").cast("double").alias("lines"))
    return {"out": wide.melt("id", ["amount", "lines"], "metric", "value").where("value is not null")}


@case("id bigint, sku string, total double, name string")
def join_a_star_with_aliases(df):
    lines = df.withColumn("item", F.explode_outer("items")).alias("o")
    joined = lines.join(F.broadcast(products(df)).alias("p"), F.col("o.item.sku") == F.col("p.sku"), "left").join(
        countries(df).alias("c"), F.col("o.country") == F.col("c.country"), "left"
    )
    return {"out": joined.selectExpr("o.id", "p.sku", "o.item.qty * p.price * c.rate as total", "c.name")}


@case("id bigint, country string, name string")
def join_from_the_dimension(df):
    dimension = countries(df)
    joined = dimension.join(df, dimension.country == df.country, "right").drop(dimension.country)
    return {"out": joined.select(df["id"], "country", dimension["name"])}


@case("id bigint, rate double")
def join_the_latest_reference_row(df):
    history = countries(df).withColumn("version", F.explode(F.array(F.lit(1), F.lit(2))))
    history = history.withColumn("rate", F.col("rate") * F.col("version"))
    newest = Window.partitionBy("country").orderBy(F.desc("version"))
    latest = history.withColumn("rn", F.row_number().over(newest)).filter("rn = 1").drop("rn")
    return {"out": df.join(latest, ["country"]).select("id", "rate")}


@case("id bigint, day date, share double")
def spread_over_days(df):
    days = F.sequence(F.to_date("at"), F.date_add(F.to_date("at"), 2))
    spread = df.filter(df.amount.isNotNull()).withColumn("day", F.explode(days))
    return {
        "out": spread.repartition(4, "day")
        .sortWithinPartitions("id")
        .select("id", "day", (df.amount / 3).alias("share"))
    }


@case("id bigint, status string, name string")
def split_known_and_unknown_countries(df):
    df = df.select("id", "country").cache()
    known = df.join(countries(df), "country").withColumn("status", F.lit("known"))
    unknown = df.join(countries(df), "country", "left_anti").withColumn("status", F.lit("unknown"))
    return {"out": known.unionByName(unknown, allowMissingColumns=True)}


@case("id bigint, line int, sku string, tag string")
def explode_twice_through_helpers(df):
    def with_lines(frame):
        return frame.select("id", "tags", F.posexplode("items").alias("line", "item"))

    def with_tags(frame):
        return frame.select(F.col("id"), "line", frame.item.sku.alias("sku"), F.explode_outer("tags").alias("tag"))

    return {"out": df.transform(with_lines).transform(with_tags).orderBy(F.desc("sku"))}


@case("id bigint, document string")
def pack_selected_columns_as_json(df):
    public = df.select("id", "kind", "amount").na.drop(how="all")
    return {"out": public.select("id", F.to_json(F.struct("*")).alias("document"))}


@case("id bigint, domain string, letters int")
def parse_with_a_struct_udf(df):
    names = {row.country: row["name"] for row in countries(df).collect()}
    parse = F.udf(lambda code, who: (names.get(code, "?"), len(who.strip())), "domain string, letters int")
    if df.isEmpty():
        df = df.where(F.lit(False))
    return {"out": df.withColumn("parsed", parse("country", "customer")).select("id", "parsed.*")}


@case("id bigint, band string, log_amount double, weekday string")
def engineer_features_in_pandas(table: pa.Table):
    df = table.to_pandas()
    df["amount"] = df["amount"].fillna(0)
    df["band"] = pd.cut(df["amount"], [-1, 20, 60, np.inf], labels=["low", "mid", "high"]).astype(str)
    df["log_amount"] = np.log1p(df["amount"])
    df["weekday"] = df["at"].dt.day_name()
    return {"out": pa.Table.from_pandas(df.sort_values("amount"), preserve_index=False)}


@case("id bigint, sku string, total double")
def explode_and_merge_in_pandas(table: pa.Table):
    df = table.to_pandas().explode("items").dropna(subset=["items"]).reset_index(drop=True)
    df["sku"] = df["items"].map(lambda item: item["sku"]).astype(object)
    df["qty"] = df["items"].map(lambda item: item["qty"]).astype("int64")
    df["_n"] = df.groupby(["_partition", "_offset"]).cumcount().astype("int32")
    df = df.merge(pd.DataFrame(PRODUCTS, columns=["sku", "title", "price"]), on="sku", how="left")
    df["total"] = df["qty"] * df["price"]
    return {"out": pa.Table.from_pandas(df.drop(columns="items"), preserve_index=False)}
