"""A Sandbox decodes with the settings of a job, with and without routes."""

import pytest

from ratchet import Append, Json, Limits, Pipeline, Route, Topic
from ratchet.errors import LimitExceeded
from ratchet.testing import Record

from .readers import tuples


def spec(is_routed, **options):
    source, sinks = Topic("p", value=Json("n int", rows="array"), **options), [Append("t", columns="n int")]
    parts = {"routes": [Route(source, sinks=sinks)]} if is_routed else {"source": source, "sinks": sinks}
    return Pipeline(name="p", **parts)


@pytest.mark.slow
@pytest.mark.all(except_first=True)
@pytest.mark.parametrize("is_routed", [False, True])
def test_a_lowered_limit_applies_to_new_records_but_not_to_a_replay(sandbox, is_routed):
    record = Record([{"n": 1}, {"n": 2}], topic="p")
    box = sandbox(spec(is_routed))
    box.commit([record])
    box.deploy(spec(is_routed, limits=Limits(rows_per_record=1)))
    box.replay(1)
    assert tuples(box, "select n from t order by n") == [(1,), (2,)]
    with pytest.raises(LimitExceeded):
        box.commit([record])
