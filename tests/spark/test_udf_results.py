"""Every kind of UDF gives exact results, in UTC, on Connect and classic sessions whose workers run in New York."""

import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, date, datetime
from decimal import Decimal
from uuid import uuid4

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.compute as pc
import pytest
from pyspark.sql import Window
from pyspark.sql import functions as F

from ratchet.dev.stack import Stack
from ratchet.errors import TransformError
from ratchet.spark.engine import connect_session
from ratchet.spark.failure import explained
from ratchet.spark.shipping.sender import sending_in_test
from ratchet.testing import run
from ratchet.testing.frames import local_session
from tests.spark.rig import SINK, spec_of

pytestmark = [pytest.mark.all, pytest.mark.timeout(600)]
BIG, NIGHT = 1234567890123456789, datetime(2026, 3, 2, 2, tzinfo=UTC)
CLASSIC = "RATCHET_TEST_CLASSIC"
"""Set in the process that runs this module on a classic session, which cannot share one with Connect."""
needs_arrow_udf = pytest.mark.skipif(not hasattr(F, "arrow_udf"), reason="Spark 4.0 has no Arrow UDFs")
either_serialization = pytest.mark.parametrize("arrow", [False, True], ids=["pickled", "arrow"])


@pytest.fixture(scope="module")
def spark(tmp_path_factory):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "America/New_York")
        if CLASSIC in os.environ:
            yield local_session()
            return
        with (
            Stack(tmp_path_factory.mktemp("connect"), {"connect"}) as stack,
            connect_session(stack.spark, "tests", uuid4().hex) as session,
        ):
            patch.undo()
            session.conf.set("spark.sql.shuffle.partitions", "1")
            yield session


@pytest.fixture
def job(spark):
    @contextmanager
    def running(private=False):
        with explained("p", "tests:transform", lambda: None, private), sending_in_test(spark, spec_of("t")):
            yield

    return running


@pytest.fixture
def ids(spark, job):
    """One batch, in which each column has its null in another row."""
    rows = f"""
        (1, {BIG}L, 7, true, array({BIG}L, 1L), map('k', {BIG}L), 'a'),
        (2, null, 3, false, array({BIG}L, null), map('k', null), 'b'),
        (3, 17L, null, null, null, null, null),
        (4, 5L, 9, false, array(2L), map('k', 1L), 'd')
    """
    with job():
        yield spark.sql(f"select * from values {rows} as t(n, id, qty, paid, list, pairs, text)").repartition(1)  # noqa: S608


def columns(frame):
    return frame.toArrow().sort_by("n").drop_columns("n").to_pydict()


def test_classic_session(request):
    if CLASSIC in os.environ:
        pytest.skip("This is the classic session.")
    env = {name: value for name, value in os.environ.items() if not name.startswith(("SPARK_CONNECT", "PYTEST_"))}
    command = [sys.executable, "-m", "pytest", __file__, "-m", "", "-q", "--tb=short", "--show-capture=no"]
    done = subprocess.run(command, env=env | {CLASSIC: "1"}, cwd=request.config.rootpath, capture_output=True)
    assert done.returncode == 0, done.stdout.decode()[-20_000:]


@either_serialization
def test_plain(ids, arrow):
    def udf(function, declared, *names):
        return F.udf(function, declared, useArrow=arrow)(*names)

    nested = "array<struct<price: decimal(12,2), on: date, rates: map<string, double>>>"
    result = ids.select(
        "n",
        udf(lambda n: max(n - 2.5, 0), "double", "n").alias("double"),
        udf(lambda n: round(n * 10.0 * 0.2, 2), "decimal(12,2)", "n").alias("decimal"),
        udf(lambda id: id and id + 1, "bigint", "id").alias("next"),
        udf(lambda id: id, "string", "id").alias("text"),
        udf(lambda n: n % 2, "boolean", "n").alias("odd"),
        udf(lambda n: [(n, datetime(2026, 3, n), {"a": n})], nested, "n").alias("nested"),
        udf(repr, "string", udf(lambda n: n, "double", "n")).alias("chained"),
    )
    assert columns(result) == {
        "double": [0.0, 0.0, 0.5, 1.5],
        "decimal": [Decimal("2.00"), Decimal("4.00"), Decimal("6.00"), Decimal("8.00")],
        "next": [BIG + 1, None, 18, 6],
        "text": [str(BIG), None, "17", "5"],
        "odd": [True, False, True, False],
        "nested": [[{"price": n, "on": date(2026, 3, n), "rates": [("a", n)]}] for n in range(1, 5)],
        "chained": ["1.0", "2.0", "3.0", "4.0"],
    }


@either_serialization
@pytest.mark.parametrize("private", [False, True], ids=["public", "private"])
def test_loss_names_the_udf(spark, job, arrow, private):
    @F.udf("int", useArrow=arrow)
    def cents(amount):
        return int(amount * 100)

    with pytest.raises(TransformError) as caught, job(private):
        spark.range(1).select(cents(F.lit(30_000_000.0))).collect()
    assert str(caught.value) == (
        f"p: the UDF cents (tests/spark/test_udf_results.py, line {cents.func.__code__.co_firstlineno}) "
        "returned a Python int, but declares int. The value is out of range, so declare a wider type."
    )
    with job(private):
        wider = F.udf(cents.func, "bigint", useArrow=arrow)
        assert spark.range(1).select(wider(F.lit(30_000_000.0))).first()[0] == 3_000_000_000


def test_registered(spark, job):
    with job():
        spark.udf.register("bare", lambda n: n, "double")
        spark.udf.register("declared", F.udf(lambda n: n / 4, "decimal(12,2)"))
        assert tuple(spark.sql("select bare(1), declared(1)").first()) == (1.0, Decimal("0.25"))
    with (
        pytest.raises(TransformError, match=r"UDF declared .* returned a Python float, but declares decimal\(12,2\)"),
        job(),
    ):
        spark.sql("select declared(0.5d)").collect()


def test_pandas_arguments(ids):
    def udf(function, declared, *names):
        return F.pandas_udf(function, declared)(*names)

    result = ids.select(
        "n",
        udf(lambda id: id.fillna(0), "bigint", "id").alias("filled"),
        udf(lambda id: "u" + id.fillna(0).astype(str), "string", "id").alias("text"),
        udf(lambda id: id.map(lambda x: None if pd.isna(x) else f"u{x}"), "string", "id").alias("mapped"),
        udf(lambda id, qty: id + qty.fillna(0), "bigint", "id", "qty").alias("sum"),
        udf(lambda qty: pd.Series(np.select([qty > 5], ["many"], "few")), "string", "qty").alias("size"),
        udf(lambda paid: paid.eq(False), "boolean", "paid").alias("open"),
        udf(lambda ids: ids.map(lambda x: str(x[0]), na_action="ignore"), "string", "list").alias("first"),
        udf(lambda maps: maps.map(lambda x: str(x["k"]), na_action="ignore"), "string", "pairs").alias("value"),
        udf(lambda row: row[["id"]] - 1, "id bigint", F.struct("id", "text")).alias("struct"),
        udf(lambda id: id.fillna(0).astype(str), "string", udf(lambda id: id, "bigint", "id")).alias("chained"),
    )
    assert columns(result) == {
        "filled": [BIG, 0, 17, 5],
        "text": [f"u{BIG}", "u0", "u17", "u5"],
        "mapped": [f"u{BIG}", None, "u17", "u5"],
        "sum": [BIG + 7, None, 17, 14],
        "size": ["many", "few", "few", "many"],
        "open": [False, True, False, True],
        "first": [str(BIG), str(BIG), None, "2"],
        "value": [str(BIG), "None", None, "1"],
        "struct": [{"id": BIG - 1}, {"id": None}, {"id": 16}, {"id": 4}],
        "chained": [str(BIG), "0", "17", "5"],
    }


def test_pandas_iterators(ids):
    @F.pandas_udf("string")
    def labels(batches: Iterator[tuple[pd.Series, pd.Series]]) -> Iterator[pd.Series]:
        rows = pd.concat([id.fillna(0).astype(str) + "/" + qty.fillna(0).astype(str) for id, qty in batches])
        yield from (rows.iloc[:1], rows.iloc[1:])

    def label(frames):
        for frame in frames:
            yield pd.DataFrame({"price": frame.n / 4, "n": frame.n, "label": frame.id.map(str, na_action="ignore")})

    assert columns(ids.select("n", labels("id", "qty").alias("a"))) == {"a": [f"{BIG}/7", "0/3", "17/0", "5/9"]}
    assert columns(ids.mapInPandas(label, "n int, label string, price decimal(4,2)")) == {
        "label": [str(BIG), None, "17", "5"],
        "price": [Decimal("0.25"), Decimal("0.50"), Decimal("0.75"), Decimal("1.00")],
    }


def test_groups(ids):
    @F.pandas_udf("bigint")
    def largest(id: pd.Series) -> int:
        return id.max()

    def with_key(key, frame):
        return frame[["n", "id"]].assign(odd=key[0])

    odd = ids.withColumn("odd", F.col("n") % 2 == 1)
    assert columns(odd.groupBy("odd").applyInPandas(with_key, "n int, id bigint, odd string")) == {
        "id": [BIG, None, 17, 5],
        "odd": ["true", "false", "true", "false"],
    }
    whole = ids.groupBy(F.lit(0).alias("n"))
    assert columns(whole.agg(largest("id").alias("a"))) == {"a": [BIG]}
    alone = Window.orderBy("n").rowsBetween(0, 0)
    assert columns(ids.select("n", largest("id").over(alone).alias("a"))) == {"a": [BIG, None, 17, 5]}
    both = ids.groupBy("text").cogroup(ids.select("text").groupBy("text"))
    assert columns(both.applyInPandas(lambda a, b: a[["n", "id"]], "n int, id bigint")) == {"id": [BIG, None, 17, 5]}


def test_arrow_tables(ids):
    def halve(table):
        return type(table).from_arrays([table["n"], pc.divide(table["n"], 2.0)], ["n", "half"])

    schema, halves = "n bigint, half decimal(3,1)", {"half": [0.5, 1, 1.5, 2]}
    assert columns(ids.mapInArrow(lambda batches: map(halve, batches), schema)) == halves
    assert columns(ids.groupBy("n").applyInArrow(halve, schema)) == halves


@needs_arrow_udf
def test_arrow_udfs(ids):
    @F.arrow_udf("double")
    def same(batches: Iterator[pa.Array]) -> Iterator[pa.Array]:
        return batches

    @F.arrow_udf("decimal(4,2)")
    def mean(n: pa.Array) -> float:
        return pc.mean(n)

    half = F.arrow_udf(lambda n: pc.divide(n, 2.0), "decimal(3,1)")
    assert columns(ids.select("n", half("n").alias("a"), same("qty").alias("b"))) == {
        "a": [0.5, 1, 1.5, 2],
        "b": [7, 3, None, 9],
    }
    assert ids.agg(mean("n")).first()[0] == Decimal("2.50")


@either_serialization
def test_table_function(spark, job, arrow):
    class Shares:
        def eval(self, amount):
            yield 1, amount
            yield 2, None

    shares = F.udtf(Shares, returnType="n int, share double", useArrow=arrow)
    with job():
        assert columns(shares(F.lit(3))) == {"share": [3.0, None]}
    with (
        pytest.raises(TransformError, match=r"the UDF Shares returned a Python int, but declares double in struct"),
        job(),
    ):
        shares(F.lit(BIG)).collect()


LOSSES = {
    "pandas": lambda rows: rows.select(F.pandas_udf(lambda id: id / 2, "int")("id")),
    "mapInPandas": lambda rows: rows.mapInPandas(lambda frames: (each / 2 for each in frames), "id int"),
    "applyInPandas": lambda rows: rows.groupBy("id").applyInPandas(lambda frame: frame / 2, "id int"),
    "mapInArrow": lambda rows: rows.mapInArrow(lambda _: iter([pa.record_batch({"id": [0.5]})]), "id int"),
}


@pytest.mark.parametrize("kind", LOSSES)
def test_columns_are_not_truncated(spark, job, kind):
    with (
        pytest.raises(TransformError, match=r"UDF <lambda> \(.*\) returned a Python float, but declares int.*fraction"),
        job(),
    ):
        LOSSES[kind](spark.range(1, 2, 1, 1)).collect()


def test_utc(spark, job):
    def show(at):
        return at.strftime("%Y-%m-%d %H")

    def parse(text):
        return datetime.strptime(text, "%d/%m/%Y %H:%M")

    def local(seconds):
        return show(datetime.fromtimestamp(seconds))

    rows = spark.range(1, 2, 1, 1).select(F.lit(NIGHT).alias("at"), F.lit("02/03/2026 02:00").alias("text"))
    rows = rows.withColumn("seconds", F.unix_seconds("at"))
    plain = [(F.udf(show, useArrow=arrow), F.udf(parse, "timestamp", useArrow=arrow)) for arrow in (False, True)]
    with job():
        for shown, parsed in [*plain, (F.pandas_udf(lambda s: s.map(show), "string"), None)]:
            parsed = parsed or F.pandas_udf(lambda s: s.map(parse), "timestamp")
            assert tuple(rows.select(shown("at"), F.unix_seconds(parsed("text"))).first()) == (
                "2026-03-02 02",
                NIGHT.timestamp(),
            )
        hours = rows.mapInPandas(lambda frames: (each[["seconds"]].map(local) for each in frames), "seconds string")
        assert hours.first()[0] == "2026-03-02 02"
    # Other work in the session keeps the machine's zone, also in the same workers and with the same UDFs.
    assert rows.select(plain[0][0]("at")).first()[0] == "2026-03-01 21"
    assert rows.select(F.udf(local, useArrow=True)("seconds")).first()[0] == "2026-03-01 21"


def test_legacy_conversion_is_refused(spark, job):
    setting = "spark.sql.legacy.execution.pythonUDF.pandas.conversion.enabled"
    if spark.version.startswith("4.0."):
        pytest.skip("Spark 4.0 always gets pickled values.")
    spark.conf.set(setting, "true")
    try:
        with pytest.raises(TransformError, match="Set useArrow=False"), job():
            spark.range(1).select(F.udf(str, useArrow=True)("id")).collect()
        with job():
            assert spark.range(1).select(F.udf(str, useArrow=False)("id")).first()[0] == "0"
    finally:
        spark.conf.unset(setting)


@F.udf("double")
def discounted(amount):
    return max(amount - 5, 0)


def transform(orders):
    return {SINK: orders.withColumn("amount", discounted("amount"))}


def test_module_level_udf(spark):
    assert run(spec_of("t", transform, "amount double"), [{"amount": 2.0}], spark=spark)[SINK] == [{"amount": 0.0}]
