"""After an upgrade without role options, the pipeline role can commit a truncation."""

import pytest

from ratchet.ledger.connection import Ledger
from ratchet.testing import Sandbox
from tests.ledger.mirrors.test_source_table import TRUNCATE, bodies, change
from tests.ledger.test_roles import roles as roles

from .releases import FORMAT_6, extract, python
from .test_periods import RELEASE

SPEC = """
from ratchet import Debezium, KafkaConnect, Pipeline, Topic, Upsert

source = Topic("orders", key=KafkaConnect("id bigint not null"), value=Debezium("body string"))
spec = Pipeline(name="orders", source=source, sinks=[Upsert("orders", key="id bigint", columns="body string")])
"""
OLD_MIGRATION = "import sys; from ratchet.operate.migrate import migrate; migrate(sys.argv[1], [spec], *sys.argv[2:])"


@pytest.mark.all
@pytest.mark.parametrize("release", [RELEASE, FORMAT_6])
def test_pipeline_role_commits_a_truncation(roles, tmp_path, release):
    owner, update = roles.url(roles.owner), "update ratchet.targets set name = name"
    tree = extract(release, tmp_path, "include/ratchet")
    python(tree, "-c", SPEC + OLD_MIGRATION, owner, roles.pipeline, roles.reader)
    assert roles.is_refused(roles.pipeline, update)
    exec(SPEC, namespace := {})
    box = Sandbox(namespace["spec"])
    box.url = owner
    box.deploy(namespace["spec"])
    box.url = roles.url(roles.pipeline)
    with Ledger(box.url) as box._ledger:
        box.commit([change("c", 1, body="old")])
        box.commit([TRUNCATE, change("c", 2, body="big"), change("u", 2)])
        assert bodies(box.query("table orders")) == {2: "big"}
    assert roles.is_refused(roles.reader, update)
