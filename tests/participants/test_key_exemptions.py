"""A stored exemption accepts only its own key fields. tests/upgrade/key_fields covers how it is made."""

import json

import pytest

from ratchet import Debezium, Json, Pipeline, Topic, Upsert
from ratchet.protocol.versions.key_exemptions import exempt_fields, warning
from ratchet.spec.key_rule import digest

from .readers import tuples
from .test_stricter_decoders import event


def pipeline(key="id int, tenant int from meta.tenant", **topic):
    source = Topic("p", key=Json(key), value=Debezium("v int"), **topic)
    sink = Upsert("o", key=", ".join(f"{column.name} int" for column in source.key_columns), columns="v int")
    return Pipeline(name="p", source=source, sinks=[sink])


@pytest.mark.parametrize("stored", ["meta.day", pytest.param(digest("meta.day"), marks=pytest.mark.all)])
def test_a_nested_field(sandbox, stored):
    box, meta = sandbox(pipeline()), {"tenant": 7, "day": 1}
    box.commit([event(1, meta={"tenant": 7})])
    exemption = {
        "until": 1,
        "fields": {"p": [stored], "other": ["shard"]},
        "declared": ["id", "meta.tenant"],
    }
    box.query("update ratchet.pipelines set key_exemption = %s", [json.dumps(exemption)])
    box.commit([event(2, meta=meta), event(3, meta=meta, shard=1), event(4, meta=meta, day=1)])
    assert tuples(box, "select id from o order by id") == [(1,), (2,)]
    with box._ledger.snapshot() as conn:
        assert "1 undeclared field" in warning(conn, pipeline(ignored_key_fields=["day"]))
        assert warning(conn, pipeline(ignored_key_fields=["meta.day"])) is None
        assert warning(conn, pipeline("id int, tenant int from meta.tenant, day int from meta.day")) is None
        assert exempt_fields(conn, pipeline(), 1) is None
        assert exempt_fields(conn, pipeline("id int"), 1) == exemption["fields"]
