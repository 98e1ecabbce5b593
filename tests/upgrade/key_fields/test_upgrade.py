"""A pipeline that relied on the lenient decoders of 837a62c5 does not run until its spec fits the strict ones."""

import json
from contextlib import closing

import psycopg
import pytest
from kafka import KafkaProducer, TopicPartition
from psycopg import sql

from ratchet import Debezium, MaxDeadLetters
from ratchet.commands import context
from ratchet.errors import NotMigrated, ReplayLoss, UnappliedChange
from ratchet.operate.migrate import migrate
from ratchet.operate.upgrade import decoders
from ratchet.source.kafka import Kafka
from ratchet.spark.servers import Servers
from tests.formats.connect_records import change
from tests.ledger.running import here
from tests.upgrade.releases import FORMAT_3, FORMAT_6, extract, python

from .old_deployment import load
from .specs import spec_of

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

OLD = "cased", "complete", "dated", "expired", "rare"
ROWS = sql.SQL("select id from {} where v = id * 10 order by id")


def gated(spec):
    return spec.model_copy(update={"gates": [MaxDeadLetters(1)]})


class Deployment:
    def __init__(self, url, kafka, folder):
        self.url, self.kafka, self.folder = url, kafka, folder
        self.environment = {
            "RATCHET_PIPELINES": f"{__package__}.pipelines",
            "RATCHET_LEDGER_URL": url,
            "RATCHET_KAFKA": json.dumps(kafka),
        }

    def send(self, name, key, field="v", **key_fields):
        value, key = (json.dumps(each).encode() for each in (change({field: key * 10}), {"id": key, **key_fields}))
        self.producer.send(f"keys_{name}", value, key).get()

    def run_release(self, commit, *names):
        release = extract(commit, self.folder / commit, "include/ratchet")
        python(release, "-m", f"{__package__}.old_deployment", *names, **self.environment)

    def refusals(self, *options, **environment):
        status, out, err = here(["migrate", "--json", *options], self.environment | environment)
        refused = {each["pipeline"]: each["why"] for each in json.loads(out)["refused"]}
        assert bool(status) == bool(refused), err
        return refused

    def deploy(self, spec):
        migrate(self.url, [spec], servers=lambda _: Servers(self.kafka))
        return spec

    def run(self, spec):
        """Do the pipeline's pending work, and return its keys and the number of its dead letters."""
        load(spec)
        with psycopg.connect(self.url) as conn:
            keys = [key for (key,) in conn.execute(ROWS.format(sql.Identifier(spec.name)))]
            return keys, conn.execute("select from ratchet.dead_letters where pipeline = %s", [spec.name]).rowcount


@pytest.fixture
def old(ledger_url, kafka_properties, tmp_path, monkeypatch):
    """Each pipeline has loaded key 1. Only `complete` and `cased` have no undeclared key field."""
    deployment, topics = Deployment(ledger_url, kafka_properties, tmp_path), [f"keys_{name}" for name in OLD]
    for name, value in deployment.environment.items():
        monkeypatch.setenv(name, value)
    context.variables.cache_clear()
    servers = kafka_properties["bootstrap.servers"]
    with Kafka(kafka_properties) as kafka, closing(KafkaProducer(bootstrap_servers=servers)) as deployment.producer:
        kafka.admin.create_topics(dict.fromkeys(topics, {"num_partitions": 1, "replication_factor": 1}))
        for name in OLD:
            deployment.send(name, 1, created=None if name in ("complete", "cased") else 19001)
        deployment.run_release(FORMAT_3, *OLD)
        deployment.admin = kafka.admin
        yield deployment
        kafka.admin.delete_topics(topics)
    context.variables.cache_clear()


def test_migrate_refuses_a_pipeline_whose_records_would_be_dead_letters(old, monkeypatch):
    for key in (2, 3, 4):
        old.send("rare", key)
    old.run_release(FORMAT_3, "rare")
    monkeypatch.setattr(decoders, "SAMPLE", 2)
    old.send("cased", 2, "V")
    old.send("dated", 2, created=19002)
    old.admin.delete_records({TopicPartition("keys_expired", 0): 1})
    assert "no record of topic keys_expired left" in old.refusals("--dry-run")["expired"]
    old.send("expired", 2, created=19002)

    refused = old.refusals("--dry-run")
    assert refused.keys() == {"cased", "dated", "expired"}
    assert '["created"]' in refused["dated"] and "ignored_key_fields" in refused["dated"]
    assert "created" not in refused["expired"] and "ignored_key_fields" in refused["expired"]
    assert "case-sensitive" in refused["cased"] and "MaxDeadLetters" in refused["cased"]
    without_kafka = old.refusals(RATCHET_KAFKA="")
    assert without_kafka.keys() == set(OLD) and "must read a sample" in without_kafka["complete"]
    for name in OLD:
        with pytest.raises(NotMigrated, match="upgrade of this pipeline is not complete"):
            old.run(spec_of(name))
    assert old.refusals() == refused
    assert "RAT-204" in here(["verify", "dated"], old.environment)[2]

    # A gate is no consent to rejecting the keys that the pipeline has been loading.
    with pytest.raises(NotMigrated, match="created"):
        old.deploy(gated(spec_of("dated")))
    for name in ("dated", "expired"):
        assert old.run(old.deploy(spec_of(name, name == "expired", ignored_key_fields=["created"]))) == ([1, 2], 0)
    old.deploy(gated(spec_of("cased")))
    assert old.run(spec_of("cased", value=Debezium("v int from v or V"))) == ([1, 2], 0)
    old.send("complete", 2, created=19002)
    with pytest.raises(UnappliedChange, match="offset 1 was rejected: the key: found undeclared fields"):
        old.run(spec_of("complete"))
    assert here(["accept-loss", "complete", "--reason", "a test"], old.environment)[0] == 0
    assert old.run(spec_of("complete")) == ([1], 1)

    # The refused migration recorded the old format, so a replay needs no consent.
    replay = ["--from", "1", "--reason", "a test"]
    assert here(["replay", "dated", *replay], old.environment)[0] == 0
    assert old.run(spec_of("dated", ignored_key_fields=["created"])) == ([1, 2], 0)

    # The sample missed this key, but its row stays until the operator accepts the loss.
    assert here(["replay", "rare", *replay], old.environment)[0] == 0
    with pytest.raises(ReplayLoss, match="undeclared fields"):
        old.run(spec_of("rare"))
    assert old.run(spec_of("rare")) == ([1, 2, 3, 4], 0)
    assert here(["replay", "rare", "--accept-loss", *replay], old.environment)[0] == 0
    assert old.run(spec_of("rare")) == ([2, 3, 4], 1)


@pytest.mark.all
def test_the_fields_that_an_earlier_release_found_need_no_kafka(old):
    for name in OLD:
        old.send(name, 2)
    old.run_release(FORMAT_6, *OLD)
    refused = old.refusals(RATCHET_KAFKA="")
    assert refused.keys() == {"dated", "expired", "rare"}
    assert '["created"]' in refused["dated"] and "sha256" not in refused["expired"]
    for name in ("dated", "expired"):
        spec = spec_of(name, name == "expired", ignored_key_fields=["created"])
        migrate(old.url, [spec])
        old.send(name, 3, created=19003)
        assert old.run(spec) == ([1, 2, 3], 0)
