"""`ratchet validate` warns about totals over another pipeline's changelog."""

import pytest

from ratchet import Accumulate, Append, First, Json, KafkaTopic, Pipeline, Topic, Upsert
from ratchet.commands import validate

VALUE = Json("id string, amount bigint")
KEY, AMOUNT, OUT = "id string not null", "amount bigint", KafkaTopic("pay_unique")
UNIQUE = First("payments", key=KEY, columns=AMOUNT, to=OUT)
SUM = Accumulate("totals", sum=AMOUNT)


@pytest.mark.parametrize(
    ("upstream", "topic", "downstream", "warns"),
    [
        (UNIQUE, {"name": "pay_unique"}, SUM, True),
        (UNIQUE, {"pattern": "pay_.*"}, Accumulate("totals", count="n"), True),
        (Accumulate("payments", key=KEY, sum=AMOUNT, to=OUT), {"name": ["other", "pay_unique"]}, SUM, True),
        (UNIQUE, {"name": "other"}, SUM, False),
        (UNIQUE, {"name": "pay_unique"}, Accumulate("totals", max=AMOUNT), False),
        (UNIQUE, {"name": "pay_unique"}, Upsert("copy", key=KEY, columns=AMOUNT, order="amount"), False),
        (Append("payments", columns=AMOUNT, to=OUT), {"name": "pay_unique"}, SUM, False),
    ],
)
def test_sum_of_a_changelog(monkeypatch, capsys, upstream, topic, downstream, warns):
    specs = {
        "b": Pipeline(name="b", source=Topic(**topic, value=VALUE), sinks=[downstream]),
        "a": Pipeline(name="a", source=Topic("raw", value=VALUE), sinks=[upstream]),
    }
    monkeypatch.setattr(validate, "read_specs", lambda: (specs, []))
    validate.validate_specs()
    expected = "warning: b: sink 'totals' adds up topic 'pay_unique', the changelog of sink 'payments' in pipeline a"
    assert [line.partition(", so")[0] for line in capsys.readouterr().err.splitlines()] == [expected] * warns
