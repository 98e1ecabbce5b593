"""A replay after the source has renamed a field."""

import pytest

from ratchet import Debezium, KafkaConnect, Pipeline, Route, Topic, Upsert
from ratchet.testing import Record


def mirror(key, value, column, **options):
    source = Topic("items", key=KafkaConnect(f"id int {key} not null"), value=Debezium(value))
    sink = Upsert("items", key="id int", columns=f"{column} int", **options)
    return Pipeline(name="mirror", routes=[Route(source, sinks=[sink])])


def change(op, key, **fields):
    return Record({"op": op, "before" if op == "d" else "after": key | fields}, key=key, topic="items")


@pytest.mark.all
@pytest.mark.parametrize("column", ["cost", pytest.param("price", marks=pytest.mark.all)])
def test_replay_keeps_values(sandbox, column):
    box = sandbox(mirror("", "price int", "price"))
    first = box.commit([*(change("c", {"id": n}, price=10 * n) for n in (1, 2, 3)), change("d", {"id": 3})])
    renamed = {"cost": "price"} if column == "cost" else {}
    box.deploy(mirror("from item or id", f"{column} int from cost or price", column, renamed=renamed))
    box.commit([change("c", {"id": 4}, price=40), change("c", {"item": 5}, cost=50), change("d", {"item": 2})])
    box.replay(first)
    assert {row["id"]: row[column] for row in box.query("select * from items")} == {1: 10, 4: 40, 5: 50}
    assert box.verify() == [] and not any(each.has_findings for each in box.drift())
