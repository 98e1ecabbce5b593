"""Empty and null keys, and the recovery from undeclared key fields."""

import pytest

from ratchet import First, Json, Pipeline, Topic, Upsert
from ratchet.errors import BadRow
from ratchet.testing import Record
from tests.formats.connect_records import change
from tests.formats.test_key_fields import pipeline

from .readers import tuples


def keyed(sink, **options):
    source = Topic("t", value=Json("id string, tenant int, n int"), ignored_fields=["*"])
    return Pipeline(name="ids", source=source, sinks=[sink], **options)


@pytest.mark.parametrize(
    ("sink", "bad", "reason"),
    [
        (First("events", key="id string", columns="n int"), {"id": "", "n": 1}, "column id is empty"),
        (Upsert("events", key="id string", columns="n int", order="n"), {"n": 1}, "column id is null"),
        (Upsert("events", key="id string", columns="n int", order="n"), {"id": "a"}, "column n is null"),
    ],
)
def test_row_without_an_identity_is_a_bad_row(sandbox, sink, bad, reason):
    box = sandbox(keyed(sink))
    with pytest.raises(BadRow, match=f'offset 1: .*{reason}.*on_bad_row="dead_letter"'):
        box.commit([{"id": "a", "n": 5}, bad, bad])
    box.deploy(keyed(sink, on_bad_row="dead_letter"))
    box.commit()
    assert tuples(box, "select id, n from events") == [("a", 5)]
    assert tuples(box, 'select "offset" from ratchet.dead_letters order by 1') == [(1,), (2,)]


def test_part_of_a_longer_id_may_be_empty(sandbox):
    box = sandbox(keyed(First("events", key="tenant int, id string", columns="n int")))
    box.commit([{"tenant": tenant, "id": "", "n": tenant} for tenant in (1, 2)])
    assert tuples(box, "select n from events order by n") == [(1,), (2,)]


def test_records_are_released_in_order_once_the_key_field_is_ignored(sandbox):
    def event(key, v):
        return Record(change({"v": v}), {"id": key, "shard": "east"})

    box = sandbox(pipeline())
    with pytest.raises(BadRow, match="offset 0 was rejected: the key"):
        box.commit([event(1, 10), event(2, 20)])
    box.accept_loss()
    assert tuples(box, "select id, v from o") == []
    box.deploy(pipeline(ignored_key_fields=["shard"]))
    box.commit([event(1, 11)])
    box.release(1)
    assert tuples(box, "select id, v from o order by id") == [(1, 11), (2, 20)] and box.verify() == []
