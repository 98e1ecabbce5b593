"""A product or sum that Spark rounds is not stored with zeros in place of its last digits."""

from decimal import Decimal

import pytest
from pyspark.sql import functions as F

from ratchet import Append, Json, Pipeline, Sql, Topic, testing
from ratchet.errors import TransformError

COLUMNS = "price decimal(38,9), rate decimal(18,6), qty bigint, text string"
SMALL = {"price": "0.00000123", "rate": "0.000123", "qty": 3, "text": "0.00000123"}
USUAL = {"price": "19.99", "rate": "0.25", "qty": 3, "text": "19.99"}


def pipeline(transform, topic="t"):
    source = Topic(topic, value=Json(COLUMNS))
    return Pipeline(name="p", source=source, transform=transform, sinks=[Append("o", columns="total decimal(38,9)")])


def total(expression):
    return Sql(o=f"select cast({expression} as decimal(38,9)) as total from records")  # noqa: S608


def in_steps(df):
    df = df.withColumn("product", F.col("price") * F.col("qty"))
    return {"o": df.withColumn("total", F.col("product").cast("decimal(38,9)"))}


def totals(session, transform, *records):
    return [row["total"] for row in testing.run(pipeline(transform), records, spark=session)["o"]]


@pytest.mark.parametrize(
    ("transform", "usual"),
    [
        (total("price * qty"), "59.97"),
        (total("round(price * qty + 1, 9)"), "60.97"),
        (total("rate * rate * qty"), "0.1875"),
        (total("cast(text as decimal(38,9)) * 1000003"), "19990059.97"),
        (f"{__name__}:in_steps", "59.97"),
    ],
)
def test_only_a_value_that_loses_digits_fails(session, transform, usual):
    assert totals(session, transform, USUAL, {}) == [Decimal(usual), None]
    with pytest.raises(TransformError, match="offset 1: Spark rounds the arithmetic on .* to 6 decimal places"):
        totals(session, transform, USUAL, SMALL)


@pytest.mark.parametrize(
    ("expression", "expected"),
    [
        ("cast(price as decimal(17,9)) * qty", "0.00000369"),
        ("rate * qty", "0.000369"),
        ("round(price * qty, 6)", "0.000004"),
        ("cast(price * qty as decimal(20,6))", "0.000004"),
    ],
)
def test_exact_or_explicitly_rounded_result_loads(session, expression, expected):
    assert totals(session, total(expression), SMALL) == [Decimal(expected)]


def test_job_fails_until_the_factor_is_narrowed(rig):
    spec = pipeline(total("price * qty"), rig.topic())
    rig.send(spec.source.name, b'{"price": 0.00000123, "qty": 3}')
    (work,) = rig.begin(spec)
    with pytest.raises(TransformError, match="offset 0: Spark rounds the arithmetic on price and qty"):
        rig.run(spec, work)
    assert rig.run(pipeline(total("cast(price as decimal(17,9)) * qty"), spec.source.name), work).sinks["o"].rows == 1
