"""A result that Spark rounds is not stored with zeros in place of its last digits."""

from decimal import ROUND_HALF_UP, Decimal, localcontext

import pytest
from pyspark.sql import functions as F

from ratchet import Append, Json, Pipeline, Sql, Topic, testing
from ratchet.errors import TransformError

COLUMNS = "price decimal(38,9), rate decimal(18,6), qty bigint, text string, a decimal(38,18), b decimal(38,18)"
SMALL = {"price": "0.00000123", "rate": "0.000123", "qty": 3, "text": "0.00000123", "a": "0.01", "b": "65000"}
USUAL = {"price": "19.99", "rate": "0.25", "qty": 3, "text": "19.99", "a": "-1.5", "b": "4000"}
RATES = {"19.99": Decimal("0.25"), "0.00000123": Decimal("65000.000001")}
"""The reference data, by a record's `text`."""


def pipeline(transform, topic="t"):
    source = Topic(topic, value=Json(COLUMNS))
    transform = f"{__name__}:{transform.__name__}" if callable(transform) else transform
    return Pipeline(name="p", source=source, transform=transform, sinks=[Append("o", columns="total decimal(38,18)")])


def total(expression, where="true"):
    return Sql(o=f"select cast({expression} as decimal(38,18)) as total from records where {where}")  # noqa: S608


def stored(df, column):
    return {"o": df.withColumn("total", F.expr(column).cast("decimal(38,18)"))}


def with_rates(df, kind="decimal(38,18)"):
    return df.join(df.sparkSession.createDataFrame([*RATES.items()], f"text string, fx {kind}"), "text", "left")


def in_steps(df):
    return stored(df.withColumn("product", F.col("price") * F.col("qty")), "product")


def joined_divisor(df):
    return stored(with_rates(df).select((F.col("a") / F.col("fx")).alias("quotient")), "quotient")


def joined_factor(df):
    return stored(with_rates(df).withColumn("a", F.col("a") * F.col("fx")), "a")


def replaced_operands(df):
    return stored(df.select((F.col("a") / F.col("b")).alias("a"), F.lit(1).alias("b")), "a")


def second_branch(df):
    first = df.where("qty = 0").select(F.col("rate").cast("decimal(38,6)").alias("x"))
    return stored(first.union(df.select((F.col("a") / F.col("b")).alias("x"))), "x")


def replaced_rate(df):
    return stored(with_rates(df, "decimal(12,6)").withColumn("fx", F.col("rate") * F.col("fx")), "fx")


def replaced_factor(df):
    return stored(with_rates(df, "decimal(12,6)").withColumn("fx", F.col("a") * F.col("fx")), "fx")


def replaced_narrowed_factor(df):
    product = F.col("a").cast("decimal(20,8)") * F.col("fx").cast("decimal(12,6)")
    return stored(with_rates(df, "decimal(12,6)").withColumn("fx", product), "fx")


def unaliased_branch(df):
    first = df.where("qty = 0").select(F.col("rate").cast("decimal(38,6)").alias("x"))
    return stored(first.union(df.select(F.col("a") / F.col("b"))), "x")


def short_rate(df):
    return stored(with_rates(df, "decimal(12,6)").withColumn("rate", F.col("rate") * F.col("fx")), "rate")


def many_steps(df):
    for _ in range(30):
        df = df.withColumn("a", F.when(F.col("qty") > 0, F.col("a")).otherwise(-F.col("a")))
    return stored(df, "a")


def unused_quotient(df):
    return stored(df.withColumn("unused", (F.col("a") / F.col("b")).cast("decimal(38,18)")), "a")


def totals(session, transform, *records):
    return [row["total"] for row in testing.run(pipeline(transform), records, spark=session)["o"]]


def quotient(dividend, divisor, places):
    with localcontext(prec=80):
        return (Decimal(dividend) / Decimal(divisor)).quantize(Decimal(10) ** -places, ROUND_HALF_UP)


@pytest.mark.slow(except_first=True)
@pytest.mark.parametrize(
    ("transform", "usual"),
    [
        (total("a / b"), "-0.000375"),
        (total("try_divide(a, b)"), "-0.000375"),
        (total("-a / nullif(b, 0)"), "0.000375"),
        (total("abs(coalesce(a / b, a / qty))"), "0.000375"),
        (total("case when b <> 0 then a / b end"), "-0.000375"),
        (total("if(b = 0, null, a / b) * 100"), "-0.0375"),
        (total("case when text = 'sale' then -price else price end * qty"), "59.97"),
        (total("price * qty"), "59.97"),
        (total("round(price * qty + 1, 9)"), "60.97"),
        (total("rate * rate * qty"), "0.1875"),
        (total("cast(text as decimal(38,9)) * 1000003"), "19990059.97"),
        (in_steps, "59.97"),
        (joined_divisor, "-6"),
        (joined_factor, "-0.375"),
        (replaced_operands, "-0.000375"),
        (second_branch, "-0.000375"),
        (unaliased_branch, "-0.000375"),
    ],
)
def test_only_a_value_that_loses_digits_fails(session, transform, usual):
    assert totals(session, transform, USUAL, {}) == [Decimal(usual), None]
    with pytest.raises(TransformError, match=r"offset 1: Spark rounds the \w+ of .* to 6 decimal places"):
        totals(session, transform, USUAL, SMALL)


@pytest.mark.slow(except_first=True)
@pytest.mark.parametrize(
    ("transform", "expected"),
    [
        (total("cast(a as decimal(30,18)) / cast(b as decimal(20,8))"), quotient("0.01", "65000", 18)),
        (total("round(a / b, 6)"), quotient("0.01", "65000", 6)),
        (total("cast(price as decimal(17,9)) * qty"), Decimal("0.00000123") * 3),
        (total("price * (qty * 1000)"), Decimal("0.00000123") * 3000),
        (total("rate * qty"), Decimal("0.000123") * 3),
        (total("cast(price * qty as decimal(20,6))"), Decimal("0.000004")),
        (total("floor(a / b)"), 0),
        (total("if(a / b > 1, a, b)"), 65000),
        (total("try_divide(a, qty - 3)"), None),
        (total("cast(qty as double) / 4"), Decimal("0.75")),
        (short_rate, Decimal("0.000123") * RATES["0.00000123"]),
        (replaced_rate, Decimal("0.000123") * RATES["0.00000123"]),
        (total("sqrt(qty + 1) / log(2, qty + 13)"), Decimal("0.5")),
        (total("array(rate)[0] / array(rate)[0]"), 1),
        (total("a", where="rate / (qty + 4) < a"), Decimal("0.01")),
        (unused_quotient, Decimal("0.01")),
        (many_steps, Decimal("0.01")),
    ],
)
def test_exact_or_explicitly_rounded_result_loads(session, transform, expected):
    assert totals(session, transform, SMALL) == [expected]


@pytest.mark.slow
def test_record_that_the_transform_drops_does_not_fail(session):
    assert totals(session, total("a / b", where="b < 5000"), USUAL, SMALL) == [Decimal("-1.5") / 4000]


@pytest.mark.slow
def test_sum_fails_if_it_loses_its_last_digit(session):
    assert totals(session, total("a + b"), SMALL) == [Decimal("65000.01")]
    with pytest.raises(TransformError, match="rounds the sum of a and b to 17 decimal places"):
        totals(session, total("a + b"), {"a": "0.000000000000000001", "b": "1"})


@pytest.mark.slow
def test_operand_that_cannot_be_read_fails_until_it_is_narrowed(session):
    with pytest.raises(TransformError, match="Spark may round the product of a"):
        totals(session, replaced_factor, SMALL)
    assert totals(session, replaced_narrowed_factor, SMALL) == [Decimal("0.01") * RATES["0.00000123"]]


def test_job_fails_until_the_factor_is_narrowed(rig):
    spec = pipeline(total("price * qty"), rig.topic())
    rig.send(spec.source.name, b'{"price": 0.00000123, "qty": 3}')
    (work,) = rig.begin(spec)
    with pytest.raises(TransformError, match="offset 0: Spark rounds the product of price and qty"):
        rig.run(spec, work)
    assert rig.run(pipeline(total("cast(price as decimal(17,9)) * qty"), spec.source.name), work).sinks["o"].rows == 1
