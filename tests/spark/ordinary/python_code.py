"""Right and wrong uses of the clock, of joins and of `dropna`, in code that no plan shows."""

import datetime as dt
from functools import cache

import dateutil.parser
import pandas as pd
import pendulum
import pyarrow as pa
import pyarrow.compute as pc
from pyspark.sql import functions as F

from ratchet import Accumulate, Upsert

from . import helpers
from .helpers import Audit, is_recent
from .shop import COUNTRIES, PRODUCTS, case

RECORD = ["_partition", "_offset"]
DAYS, CLOCK = "id bigint, day string", "_txn_time"
TODAY = dt.date.today()
CUTOFF = pd.Timestamp("now", tz="UTC") - pd.DateOffset(years=20)


class Settings:
    day = f"{dt.datetime.now():%Y%m%d}"


def stamped(table, day):
    return {"out": table.append_column("day", pa.repeat(str(day), table.num_rows))}


@case(DAYS, CLOCK)
def date_of_the_import(df):
    return {"out": df.select("id", F.lit(TODAY).cast("string").alias("day"))}


@case(DAYS, CLOCK)
def date_of_another_module(df):
    return {"out": df.select("id", F.lit(helpers.RUN_DATE).alias("day"))}


@case(DAYS, CLOCK)
def date_of_a_class(table: pa.Table):
    return stamped(table, Settings.day)


@case(DAYS, CLOCK)
def date_of_a_default(table: pa.Table, day=dt.date.today()):  # noqa: B008
    return stamped(table, day)


@case(DAYS, CLOCK)
def year_that_a_parser_assumes(table: pa.Table):
    return stamped(table, dateutil.parser.parse("Mar 5 10:30"))


@case(DAYS, CLOCK)
def year_that_a_parser_assumes_in_a_udf(df):
    return {"out": df.select("id", F.udf(lambda _: str(dateutil.parser.parse("Mar 5")))("id").alias("day"))}


@case(DAYS, CLOCK)
def date_after_a_request_to_spark(df):
    df.select("id").columns  # noqa: B018
    return {"out": df.select("id", F.lit(str(dt.date.today())).alias("day"))}


@case(DAYS, CLOCK)
def date_in_a_view(df):
    df.withColumn("day", F.lit(str(dt.date.today()))).createOrReplaceTempView("dated")
    return {"out": df.sparkSession.sql("select * from dated")}


@case("id bigint", CLOCK)
def age_limit_of_a_library(table: pa.Table):
    return {"out": table.filter(pc.field("at") > pendulum.now("UTC").subtract(years=20))}


@case(DAYS, CLOCK)
def date_of_a_dataclass(table: pa.Table):
    return stamped(table, Audit().loaded_at.date())


@cache
def run_date():
    return dt.date.today().isoformat()


@F.udf("string")
def cached_day(_):
    return run_date()


@case(DAYS, CLOCK)
def cached_date_in_a_udf(df):
    return {"out": df.select("id", cached_day("id").alias("day"))}


@case(DAYS, CLOCK)
def date_imported_in_a_udf(df):
    def day(_):
        from .helpers import RUN_DATE

        return RUN_DATE

    return {"out": df.select("id", F.udf(day, "string")("id").alias("day"))}


@case("id bigint", CLOCK)
def age_limit_of_the_import(df):
    return {"out": df.where(F.col("at") > CUTOFF.to_pydatetime()).select("id")}


@case("id bigint", CLOCK)
def age_limit_in_another_module(df):
    return {"out": df.where(F.udf(is_recent, "boolean")(F.unix_timestamp("at"))).select("id")}


@case("id bigint", CLOCK)
def no_orders_from_the_future(table: pa.Table):
    from datetime import UTC, datetime

    return {"out": table.filter(pc.field("at") <= datetime.now(UTC))}


@case("id bigint, rate double")
def cached_lookup(table: pa.Table):
    rates = helpers.timed(helpers.rates)
    return {"out": table.append_column("rate", pa.array(map(rates.get, table["country"].to_pylist()), pa.float64()))}


@case("id bigint, rate double")
def cached_lookup_in_a_udf(df):
    return {"out": df.select("id", F.udf(lambda code: helpers.rates().get(code), "double")("country").alias("rate"))}


@case("id bigint, today string")
def column_named_today(table: pa.Table):
    frame = table.select([*RECORD, "id", "kind"]).to_pandas().rename(columns={"kind": "today"})
    return {"out": pa.Table.from_pandas(frame.assign(today=frame.today.str.upper()))}


BY_NAME, BY_TITLE = (
    Accumulate("out", key="name string", sum="id bigint"),
    Accumulate("out", key="title string", count="n"),
)
REPEATS = "repeats the record"


def names(copies):
    return pd.DataFrame([*COUNTRIES, *COUNTRIES[:copies]], columns=["country", "name", "rate"])


def keys(table):
    return table.select([*RECORD, "id", "country", "at"])


def lines(table, products, is_numbered=True):
    # We tried polars here once.
    frame = table.select([*RECORD, "items"]).to_pandas().explode("items").dropna(subset="items")
    if is_numbered:
        frame["_n"] = frame.groupby(RECORD).cumcount()
    frame = frame.assign(sku=[item["sku"] for item in frame.pop("items")])
    return {"out": pa.Table.from_pandas(frame.merge(pd.DataFrame(products, columns=["sku", "title", "price"])))}


@case(BY_NAME, REPEATS)
def doubled_by_a_merge(table: pa.Table):
    return {"out": pa.Table.from_pandas(pd.merge(names(1), keys(table).to_pandas(), on="country"))}


@case(Upsert("out", key="id bigint", columns="name string, at timestamp", order="at"), REPEATS)
def arbitrary_match_of_an_index(table: pa.Table):
    return {"out": pa.Table.from_pandas(keys(table).to_pandas().join(names(1).set_index("country"), on="country"))}


@case(BY_NAME, REPEATS)
def doubled_by_an_arrow_join(table: pa.Table):
    reference = pa.Table.from_pandas(names(1)).cast(pa.schema({"country": "string", "name": "string", "rate": "f8"}))
    return {"out": keys(table).join(reference, "country")}


@case(BY_NAME, REPEATS)
def doubled_by_a_join_of_indexes(table: pa.Table):
    frame = keys(table).to_pandas().set_index("country").join(names(1).set_index("country"))
    return {"out": pa.Table.from_pandas(frame)}


@case(BY_TITLE, REPEATS)
def doubled_lines_in_pandas(table: pa.Table):
    return lines(table, [*PRODUCTS, PRODUCTS[0]])


@case(BY_TITLE, REPEATS)
def totals_of_unnumbered_lines(table: pa.Table):
    return lines(table, PRODUCTS, is_numbered=False)


@case(BY_TITLE)
def totals_of_merged_lines(table: pa.Table):
    return lines(table, PRODUCTS)


@case(BY_NAME)
def numbered_matches_in_pandas(table: pa.Table):
    return {"out": pa.Table.from_pandas(keys(table).to_pandas().merge(names(1).reset_index(names="_n")))}


@case(BY_NAME)
def matches_filtered_to_one(table: pa.Table):
    frame = keys(table).to_pandas().merge(names(2).reset_index(names="version"))
    return {"out": pa.Table.from_pandas(frame[frame.version < len(COUNTRIES)])}


AMOUNTS, METADATA = "id bigint, amount double", r"without a Kafka key or headers.*subset="


@case(AMOUNTS, METADATA)
def bare_dropna(table: pa.Table):
    return {"out": pa.Table.from_pandas(table.to_pandas().dropna())}


@case(AMOUNTS, METADATA)
def bare_drop_null(table: pa.Table):
    return {"out": table.drop_null()}


@case(AMOUNTS)
def bare_dropna_of_mapped_batches(df):
    return {"out": df.mapInPandas(lambda batches: (batch.dropna() for batch in batches), df.schema)}


@case(AMOUNTS)
def dropna_of_a_subset(table: pa.Table):
    return {"out": pa.Table.from_pandas(table.to_pandas().dropna(subset=["amount"]))}


@case(AMOUNTS)
def drop_null_of_selected_columns(table: pa.Table):
    return {"out": table.select([*RECORD, "id", "amount"]).drop_null()}
