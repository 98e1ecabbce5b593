"""`ratchet doctor` warns of settings that are ignored, skip records, stall runs or leave the server unverified."""

import pytest
from sqlalchemy import make_url

from ratchet import Json, Topic
from ratchet.ledger.connection import Ledger
from ratchet.operate.doctor import database, pipelines, topics
from ratchet.operate.doctor.finding import examine
from ratchet.operate.migrate import migrate
from tests.kafka import driven

from .test_doctor import ledger as ledger
from .test_doctor import spec_of

pytestmark = pytest.mark.all


def warning(checks, code):
    (finding,) = examine(check for check in checks if check.code == code)
    assert finding.severity != "fault"
    return finding.what if finding.severity == "warning" else None


def reading(names, **options):
    return spec_of("unused", source=Topic(names, value=Json("a bigint"), **options))


def test_ignored_begin_and_latest_after_a_restore(ledger, client, kafka_properties, make_topic):
    first, second = make_topic(partitions=1), make_topic(partitions=1)

    def check(names, **options):
        return warning(topics.checks(kafka_properties, ledger, [reading(names, **options)]), "begin")

    migrate(ledger.url, [reading(first)])
    assert check(first, begin="latest") is None
    for topic in (first, second):
        driven.send(kafka_properties, topic, 3)
    client.mirror("ratchet-seen", {(first, 0): 3})
    assert 'begin="latest" will skip' in check(first, begin="latest")
    assert check(first, begin={0: 1}) is None
    driven.Driven(ledger, client, kafka_properties).begin(reading(first), "a")
    assert "has no effect" in check(first, begin="latest")
    assert check([first, second], join="latest") is None
    client.mirror("ratchet-seen", {(second, 0): 3})
    assert 'join="latest" will skip' in check([first, second], join="latest")
    assert check([first, second], join="earliest") is None


def test_lowered_max_in_flight(ledger, client, kafka_properties, make_topic):
    topic = make_topic(partitions=1)
    spec = spec_of(topic, max_in_flight=2)
    migrate(ledger.url, [spec])
    for run in "ab":
        driven.send(kafka_properties, topic, 3)
        driven.Driven(ledger, client, kafka_properties).begin(spec, run)
    assert warning(pipelines.checks(ledger, [spec]), "in-flight") is None
    assert "2 transactions" in warning(pipelines.checks(ledger, [spec_of(topic, max_in_flight=1)]), "in-flight")


def test_unverified_server_name(ledger):
    assert warning(database.checks(ledger.unchecked()), "tls") is None
    # With hostaddr, the name is never looked up.
    url = make_url(ledger.url).set(host="ledger.invalid", query={"hostaddr": "127.0.0.1"})
    with Ledger(url.render_as_string(hide_password=False)) as named:
        assert "does not verify that the server is ledger.invalid" in warning(database.checks(named.unchecked()), "tls")
