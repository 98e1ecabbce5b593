"""A transaction grows only if the quotas of its Kafka destination allow the delivery."""

import json
from uuid import uuid4

import pytest
from tenacity import Retrying, stop_after_delay, wait_fixed

from ratchet import Append, Json, KafkaTopic, Pipeline, Topic
from ratchet.errors import SettingsError
from ratchet.ledger.connection import Ledger
from ratchet.operate.migrate import migrate
from tests.ledger.staging import Log, start
from tests.source.topics import limit

from .test_rights import granted

pytestmark = pytest.mark.slow


@pytest.fixture(params=["to", "into"])
def expect(request, ledger_url):
    sink = Append("rows", columns="a bigint", **{request.param: KafkaTopic("out")})
    spec = Pipeline(name="line", source=Topic("t", value=Json("a bigint")), sinks=[sink])
    migrate(ledger_url, [spec])

    def check(millions, connection):
        how = {"record_size": lambda *_: 77, "connection_of": lambda _: json.dumps(connection()), "dry_run": True}
        # Brokers apply quotas and ACLs asynchronously.
        for attempt in Retrying(stop=stop_after_delay(10), wait=wait_fixed(0.1), reraise=True):
            with attempt:
                begun = start(ledger, spec, Log(stable={0: 9_000_000, 1: 3_000_000}), "a", **how)
                assert sum(map(len, begun.slices)) == millions * 1_000_000

    with Ledger(ledger_url) as ledger:
        yield check


def test_only_a_low_producer_quota_of_this_client_limits_the_size(expect, kafka_properties):
    client = uuid4().hex
    properties = {**kafka_properties, "client.id": client}
    limit(properties, uuid4().hex, 1_000, "producer_byte_rate")
    limit(properties, client, 1_000, "consumer_byte_rate")
    expect(4, properties.copy)
    for rate, millions in ((9_999_999, 1), (10_000_000, 4)):
        limit(properties, client, rate, "producer_byte_rate")
        expect(millions, properties.copy)


def test_unreadable_quotas_limit_the_size(expect, guarded, bobs):
    expect(1, bobs.copy)
    with granted(guarded, "DESCRIBE_CONFIGS", cluster="kafka-cluster"):
        expect(4, bobs.copy)


def test_a_missing_connection_does_not_stop_planning(expect):
    def missing():
        raise SettingsError("no such connection")

    expect(1, missing)
