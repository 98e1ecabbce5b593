"""`ratchet verify` says that it does not compare a mirror with its source."""

import pytest

from ratchet import Debezium, Json, KafkaConnect, Pipeline, Topic, Upsert
from ratchet.ledger.connection import Ledger
from ratchet.operate.verify import verify
from ratchet.testing import Record, Sandbox


@pytest.mark.slow
@pytest.mark.parametrize("is_mirror", [True, False])
def test_source_tables_are_listed_as_unchecked(postgres, is_mirror):
    source = Topic("things", key=KafkaConnect("id int"), value=(Debezium if is_mirror else Json)("v int"))
    spec = Pipeline(name="shop", source=source, sinks=[Upsert("things", key="id int", columns="v int")])
    with Sandbox(spec, postgres.ledger_url) as box, Ledger(box.url) as ledger:
        box.commit([Record({"op": "c", "after": {"v": 1}} if is_mirror else {"v": 1}, {"id": 1})])
        notes = [note for check in verify(ledger, spec) for note in check.unchecked]
    assert any("the source tables themselves" in note for note in notes) == is_mirror
