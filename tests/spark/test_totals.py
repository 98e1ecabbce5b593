"""Accumulate(of=…) on the DataFrame path, whose transforms return rows only for the parent."""

import json

import pytest

from ratchet import Accumulate, Sql, Upsert

from .rig import spec_of
from .test_bad_rows import LONG, assert_verified, finish, query

pytestmark = pytest.mark.all

SINKS = [
    Accumulate("totals", of="sales", key="shop string", sum="cents int", count="n"),
    Upsert("sales", key="id int", columns="shop string, cents int", order="cents"),
]


def in_cents(records):
    return {"sales": records.withColumn("cents", records.amount * 100)}


@pytest.mark.parametrize(
    "transform",
    [in_cents, Sql(sales="select id, shop, amount * 100 as cents from records")],
    ids=["frames", "sql"],
)
def test_totals_follow_the_transformed_parent(rig, transform):
    topic = rig.topic(1)
    spec = spec_of(topic, transform, "id int, shop string, amount int", SINKS, on_bad_row="dead_letter")
    for run, sales, expected in (
        ("first", [(1, "a", 1), (1, "a", 2), (2, "b", 3)], ["a 200 1", "b 300 1"]),
        ("second", [(2, "a", 4), (1, LONG, 5)], ["a 600 2"]),
    ):
        rig.send(topic, *(json.dumps({"id": n, "shop": shop, "amount": amount}).encode() for n, shop, amount in sales))
        finish(rig, spec, rig.begin(spec, run))
        assert query(rig, "select concat_ws(' ', shop, cents_sum, n) from totals") == expected
    (error,) = query(rig, "select error from ratchet.dead_letters")
    assert "'totals' cannot hold" in error
    assert_verified(rig, spec)
