"""A pipeline without a history of its fields, as after an upgrade, takes it from its last committed records."""

import json
from functools import partial

import pytest
from kafka import TopicPartition

from ratchet.errors import Refused
from ratchet.ledger.work import Run
from ratchet.protocol.claims import settle
from ratchet.protocol.commit import commit
from ratchet.protocol.process import process_slice

from .rig import SINK, spec_of

pytestmark = pytest.mark.slow
OLD, NEW = [{"amount": 1, "trace": "t"}] * 100, {"cents": 2, "trace": "t"}


def load(rig, spec, name, *records):
    rig.send(spec.source.name, *(json.dumps(each).encode() for each in records))
    try:
        for work in rig.begin(spec, name):
            process_slice(rig.ledger, spec, work, partial(rig.run, spec, work))
        commit(rig.ledger, spec, rig.claim)
    except Refused:
        settle(rig.ledger, spec, Run("dag", name), succeeded=False, reason="refused")
        raise


def upgraded(rig, records):
    spec = spec_of(rig.topic(), None, "amount int")
    load(rig, spec, "before", *records)
    with rig.ledger.begin() as conn:
        conn.exec_driver_sql("update ratchet.pipelines set field_history = null")
    return spec


def totals(rig):
    with rig.ledger.begin() as conn:
        return tuple(conn.exec_driver_sql(f"select count(*), sum(amount) from {SINK}").one())  # noqa: S608


def test_rename_in_the_first_record_is_refused(rig):
    spec = upgraded(rig, OLD)
    with pytest.raises(Refused, match="offset 100 lacks the field amount, .*: cents\\."):
        load(rig, spec, "after", NEW)
    corrected = spec_of(spec.source.name, None, "amount int from cents or amount", sinks=spec.sinks)
    load(rig, corrected, "corrected")
    assert totals(rig) == (101, 102)


@pytest.mark.parametrize("earlier", [{"trace": "t"}, {"Amount": 1}])
def test_field_that_was_optional_stays_so(rig, earlier):
    load(rig, upgraded(rig, [earlier, *OLD, *OLD]), "after", {**NEW, **earlier})
    assert totals(rig) == (202, 200)


@pytest.mark.all
def test_misspelled_field_is_still_refused(rig):
    spec = upgraded(rig, [{"other": 1}])
    for name in ("after", "again"):
        with pytest.raises(Refused, match="some have Amount"):
            load(rig, spec, name, {"Amount": 1})


@pytest.mark.all
def test_expired_records_are_left_out(rig):
    spec = upgraded(rig, OLD)
    rig.client.admin.delete_records({TopicPartition(spec.source.name, 0): 50})
    load(rig, spec, "after", NEW)
    assert totals(rig) == (101, 100)
