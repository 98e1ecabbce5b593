"""Empty ids, and the recovery from undeclared key fields."""

import pytest
from structlog.testing import capture_logs

from ratchet import First, Json, Pipeline, Topic
from ratchet.testing import Record
from tests.formats.connect_records import change
from tests.formats.test_key_fields import pipeline

from .readers import tuples


@pytest.mark.parametrize("key", ["id string", "tenant int, region string, id binary"])
def test_empty_ids_are_counted_in_the_log(sandbox, key):
    source = Topic("t", value=Json(f"{key}, n int"), ignored_fields=["tenant", "region"])
    box = sandbox(Pipeline(name="ids", source=source, sinks=[First("events", key=key, columns="n int")]))
    with capture_logs() as logs:
        for ids in (["", "AAAA", ""], ["AAAA"]):
            box.commit([{"tenant": 0, "region": "eu", "id": each, "n": n} for n, each in enumerate(ids, 5)])
    (warning,) = [line["event"] for line in logs if line["log_level"] == "warning"]
    assert "sink 'events' got 2 rows with an empty value in the key" in warning
    assert tuples(box, "select n from events order by n") == [(5,), (6,)]


def test_records_are_released_in_order_once_the_key_field_is_ignored(sandbox):
    def event(key, v):
        return Record(change({"v": v}), {"id": key, "shard": "east"})

    box = sandbox(pipeline())
    box.commit([event(1, 10), event(2, 20)])
    assert tuples(box, "select id, v from o") == []
    box.deploy(pipeline(ignored_key_fields=["shard"]))
    box.commit([event(1, 11)])
    box.release(1)
    assert tuples(box, "select id, v from o order by id") == [(1, 11), (2, 20)] and box.verify() == []
