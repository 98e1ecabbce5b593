"""Every execution path stops a replay that would lose values, and its dry run says so first."""

import json

import pytest

from ratchet import Append, Json, Pipeline, Sql, Topic
from ratchet.errors import ReplayLoss
from ratchet.operate.replays import replay
from ratchet.operate.replays.diff import differences
from ratchet.protocol.commit import commit
from ratchet.spark.slice import encode

from .rig import SINK, address, every


@pytest.mark.slow(except_first=True)
@pytest.mark.parametrize(
    ("reader", "transform"),
    [("columnar", None), ("spark", address(every)), ("columnar", Sql(rows="select price from records"))],
    ids=["worker", "frames", "sql"],
)
def test_the_dry_run_predicts_the_stop(rig, reader, transform):
    topic = rig.topic(2)
    rig.send(topic, b"broken", json.dumps({"cost": 20}).encode())
    rig.send(topic, json.dumps({"price": 10}).encode(), json.dumps({"cost": "x"}).encode(), partition=1)

    def spec_of(fields):
        source = Topic(topic, value=Json(f"price int from {fields}"), reader=reader)
        return Pipeline(name="shop", source=source, transform=transform, sinks=[Append(SINK, columns="price int")])

    def run(spec, name):
        for work in rig.begin(spec, name):
            rig.check(spec, work, rig.run(spec, work))
        commit(rig.ledger, spec, rig.claim)

    def preview(**options):
        def reprocess(works, take):
            encode(rig.spark, renamed, works, rig.servers, take)

        return next(differences(rig.ledger, renamed, reprocess, 1, 1, **options))

    run(spec_of("price"), "load")
    renamed = spec_of("cost")
    predicted = preview().fails
    assert f"had a value, in 1 record ({topic}-1 offset 0)" in predicted
    assert f"loaded before, in 1 record ({topic}-1 offset 1: column price" in predicted
    assert [each.after for each in preview(accept_loss=True).sinks] == [2, 2]
    replay.ask(rig.ledger, renamed, 1, 1, "renamed", "test")
    with pytest.raises(ReplayLoss) as raised:
        run(renamed, "replay")
    assert str(raised.value) == predicted
