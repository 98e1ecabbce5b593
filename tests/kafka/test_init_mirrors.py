"""The spec that `ratchet init` drafts from a table's change events reproduces that table."""

import json
import re
import shlex
import sys
from contextlib import closing
from datetime import UTC, date, datetime
from decimal import Decimal
from threading import Event
from urllib.parse import unquote, urlsplit
from uuid import uuid4

import pytest
from kafka import KafkaProducer
from typer.testing import CliRunner

from ratchet import Append, Json, Pipeline, Route, Topic, cli
from ratchet.errors import SettingsError, SpecError, UnappliedChange
from ratchet.formats.registry import client as registry_client
from ratchet.spec.loading import load_pipeline
from ratchet.testing import Record, Sandbox
from ratchet.testing.records import batch_of
from tests.formats.connect_records import (
    avro_schema,
    avro_value,
    change,
    change_schema,
    decimal,
    plain,
    struct,
    temporal,
)
from tests.formats.test_registry import UNKNOWN, answering, framed
from tests.formats.test_registry_lookup import answer
from tests.unit.test_docs import ROOT, section

from .test_init import init as init

pytestmark = pytest.mark.all
INT, TEXT = plain("int32"), plain("string")
SETTINGS = section(ROOT / "docs/guides/debezium.md", "## Configure the connector")
KEY = struct(no=INT)
FIELDS = {"no": INT, "total": decimal(2), "day": temporal("Date", "int32")}
ROW = struct(**FIELDS) | {"name": "db.public.t.Value"}
CHANGES = [("c", 1, "AQ=="), ("u", 1, "BOI="), ("c", 2, "Ag=="), ("d", 2, "Ag==")]
TABLE = [{"no": 1, "total": Decimal("12.50"), "day": date(1970, 1, 11)}]


class Source:
    """Publishes records to topics with a common prefix, and loads them with the drafted specs."""

    def __init__(self, folder, client, producer, registry, server):
        self.folder, self.client, self.producer, self.registry, self.server = folder, client, producer, registry, server
        self.prefix, self.records, self.schemas, self.subjects = uuid4().hex, [], [], {}
        self.pattern = rf"{self.prefix}\..*"
        registry.answers = [self._answer]

    def _answer(self, path):
        parts = unquote(urlsplit(path).path).split("/")
        number = self.subjects.get(parts[2]) if parts[1] == "subjects" else int(parts[3])
        known = number and number <= len(self.schemas)
        return answer(avro_schema(self.schemas[number - 1]), id=number, version=number) if known else UNKNOWN

    def encode(self, converter, schema, payload, subject="t-value"):
        if converter != "avro":
            return {"schema": schema, "payload": payload} if converter == "json" else json.dumps(payload)
        self.schemas += [schema] * (schema not in self.schemas)
        number, subject = self.schemas.index(schema) + 1, f"{self.prefix}.{subject}"
        self.subjects[subject] = max(number, self.subjects.get(subject, 0))
        return framed(number, avro_schema(schema), avro_value(schema, payload))

    def events(self, converter="json", style="envelope", key=None):
        for op, number, total in CHANGES:
            row = {"no": number, "total": total, "day": 10}
            encoded = key(number) if key else self.encode(converter, KEY, {"no": number}, "t-key")
            if style == "envelope":
                yield encoded, self.encode(converter, change_schema(ROW), change(row, op))
            elif style == "marker":
                marked = row | {"__deleted": json.dumps(op == "d")}
                yield encoded, self.encode(converter, struct(**FIELDS, __deleted=TEXT), marked)
            elif op != "d":
                yield encoded, self.encode(converter, ROW, row)
            if op == "d" and style != "marker":
                yield encoded, None

    def publish(self, pairs, table="t", *, policy="delete", sampled=None):
        """Create a topic. The records after the first `sampled` reach only the pipeline, as later ones would."""
        topic = f"{self.prefix}.{table}"
        settings = {"num_partitions": 1, "replication_factor": 1, "configs": {"cleanup.policy": policy}}
        self.client.admin.create_topics({topic: settings}, wait_for_metadata=True)
        records = [Record(value, key, topic=topic) for key, value in pairs]
        rows = batch_of(records[:sampled]).to_pylist()
        for sent in [self.producer.send(topic, row["_value"], row["_key"]) for row in rows]:
            sent.get(60)
        self.records += records

    def run(self, *arguments, code=0):
        for module in [name for name in sys.modules if name.startswith(f"{self.folder.name}.")]:
            del sys.modules[module]
        result = CliRunner().invoke(cli.app, arguments, catch_exceptions=False)
        assert result.exit_code == code, result.output
        return result

    def init(self, *options, routes=True, code=0):
        selection = ("--pattern", self.pattern) if routes else ("--topic", f"{self.prefix}.t", "--yes")
        return self.run("init", "shop", *selection, *options, *("--registry", "r") * bool(self.schemas), code=code)

    def tables(self, name="shop"):
        spec = load_pipeline(name)
        with Sandbox(spec, self.server, endpoints={"r": self.registry.endpoint}) as box:
            box.commit([each for each in self.records if spec.source.wants(each.topic)])
            columns = {sink.name: ", ".join(f'"{each.name}"' for each in sink.needed) for sink in spec.sinks}
            return {sink: box.query(f"select {names} from {sink} order by {names}") for sink, names in columns.items()}  # noqa: S608

    def table(self):
        (rows,) = self.tables().values()
        return rows


@pytest.fixture(scope="module")
def registry():
    with answering(None) as server:
        yield server


@pytest.fixture
def source(init, client, kafka_properties, registry, postgres, monkeypatch):
    monkeypatch.setattr(registry_client, "_known", {})
    monkeypatch.setenv("RATCHET_CONNECTIONS", json.dumps({"r": {"url": registry.endpoint.url}}))
    with closing(KafkaProducer(bootstrap_servers=kafka_properties["bootstrap.servers"])) as producer:
        yield Source(init[1], client, producer, registry, postgres.ledger_url)


@pytest.mark.parametrize("style", ["envelope", "marker", "tombstone"])
@pytest.mark.parametrize(
    ("converter", "routes", "policy", "sampled"),
    [
        ("json", True, "delete", 2),
        ("json", False, "compact", None),
        ("avro", True, "compact,delete", None),
        ("avro", False, "delete", 2),
        ("avro", True, "delete", 0),
    ],
)
def test_events_are_mirrored(source, style, converter, routes, policy, sampled):
    source.publish(source.events(converter, style), policy=policy, sampled=sampled)
    source.init(routes=routes)
    assert source.table() == TABLE
    assert source.client.offsets(load_pipeline("shop").source).stable


def test_schemaless_rows_need_a_deletion_or_a_choice(source):
    source.publish(source.events("bare", "marker"), "marked", sampled=2)
    source.publish(source.events("bare", "tombstone"), "deleted")
    source.publish(source.events("bare", "tombstone"), sampled=2)
    assert re.findall(r"\.(\w+) → append.*(?:\n .*)*\n  WARNING.*--sink upsert", source.init().stderr) == ["t"]
    (source.folder / "shop.py").unlink()
    source.init("--sink", "upsert")
    assert list(source.tables().values()) == [[{"no": 1, "total": "BOI=", "day": 10}]] * 3


@pytest.mark.parametrize("converter", ["json", "bare", "text"])
@pytest.mark.parametrize("routes", [False, True])
def test_events_that_share_a_key_are_all_kept(source, converter, routes):
    payments = [{"no": 1, "amount": 5}, {"no": 1, "amount": 7}]
    key = "Struct{no=1}" if converter == "text" else source.encode(converter, KEY, {"no": 1})
    source.publish((key, source.encode(converter, struct(no=INT, amount=INT), each)) for each in payments)
    output = source.init("--yes", routes=routes).stderr
    assert source.table() == payments
    assert "WARNING" in output and "--sink append" in output


@pytest.mark.parametrize(("converter", "style"), [("json", "envelope"), ("avro", "tombstone")])
def test_key_encodings(source, converter, style):
    encodings = {
        "bare": str,
        "embedded": lambda number: source.encode("json", INT, number),
        "own": lambda number: source.encode(converter, INT, number, "own-key"),
        "long": lambda number: number.to_bytes(8, "big"),
        "object": lambda number: {"no": number},
    }
    for name, key in encodings.items():
        source.publish(source.events(converter, style, key), name)
        source.subjects[f"{source.prefix}.{name}-value"] = source.subjects.get(f"{source.prefix}.t-value")
    source.init()
    assert source.tables() == {f"shop.{name}": TABLE for name in encodings}


def test_scalar_keys_never_replace_another_field(source):
    def publish(table, *pairs):
        source.publish([(key, change(row)) for key, row in pairs], table, sampled=1)

    publish("tied", (1, {"a": 1, "b": 1}), (2, {"a": 5, "b": 2}))
    publish("text", ("7", {"n": 0, "Code": "7"}), ("x 7", {"n": 1, "Code": "x 7"}))
    publish("quoted", ('"a"', {"code": "a"}))
    source.publish([("k", {"key": 1}), ("k", {"key": 2}), ("j", {"key": 3}), ("j", None)], "other")
    source.publish([("a", {"user": "a"})] * 2, "log")
    source.init()
    assert source.tables() == {
        "shop.tied": [{"key": 1, "a": 1, "b": 1}, {"key": 2, "a": 5, "b": 2}],
        "shop.text": [{"code": "7", "n": 0}, {"code": "x 7", "n": 1}],
        "shop.quoted": [{"code": "a"}],
        "shop.other": [{"key_2": "k", "key": 2}],
        "shop.log": [{"user": "a"}] * 2,
    }


def test_a_chosen_key_must_be_the_scalar_key(source):
    source.publish(source.events(key=str))
    with pytest.raises(SettingsError, match="Use --key 'no int'"):
        source.init("--key", "day int", routes=False)
    source.init("--key", "no bigint", routes=False)
    assert source.table() == TABLE


@pytest.mark.parametrize(
    ("events", "reason", "has_rows"),
    [
        (lambda source: source.events(key="Struct{{no={}}}".format), "key.converter", True),
        (lambda source: source.events(style="marker", key=lambda _: None), "message.key.columns", True),
        (lambda source: source.events(key=lambda _: b"\0\0\0\0\1\2"), "--registry", True),
        (lambda source: source.events(key=lambda _: b"\0\0\0\0\1\0\x08\1"), "by hand", True),
        (lambda _: [(None, change(None, "t"))], "No sampled change event has a row", False),
        (lambda _: [(None, {"database": "d", "type": "insert", "data": {"no": 1}})], "Maxwell", False),
    ],
)
def test_unusable_topics_are_explained(source, events, reason, has_rows):
    source.publish(events(source))
    assert re.search(f"is left out.*{reason}.*--sink append", source.init(code=3).stderr)
    single = "init", "single", "--topic", f"{source.prefix}.t", "--yes"
    if has_rows:
        with pytest.raises(SettingsError, match=reason):
            source.run(*single)
    else:
        assert re.search(f"WARNING.*{reason}", source.run(*single).stderr)
    source.init("--sink", "append")
    assert len(source.table()) == sum(each.value is not None for each in source.records)


@pytest.mark.parametrize("routes", [True, False])
def test_a_rejected_event_is_no_success(source, routes):
    source.publish([*source.events(), ({"no": 3}, "{")])
    assert "will differ from the source" in source.init(routes=routes, code=3).stderr
    with pytest.raises(UnappliedChange, match="offset 5 was rejected"):
        source.table()
    del source.records[-1]
    assert source.table() == TABLE


@pytest.mark.parametrize("converter", ["json", "avro"])
def test_columns_come_from_the_newest_schema(source, converter):
    def event(schema, **row):
        return {"no": row["no"]}, source.encode(converter, change_schema(schema), change(row))

    old, new = struct(no=INT, n=INT, gone=INT), struct(no=INT, n=plain("int64"), city=TEXT)
    events = [event(old, no=1, n=1, gone=1)] * 250 + [event(new, no=2, n=2, city="Oslo")] + [({"no": 9}, None)] * 150
    source.publish([*events, event(new, no=3, n=2**40, city=None)], sampled=-1)
    output = source.init().stderr
    assert "newest schema lacks them: gone." in output and "Older events lack city" in output
    assert [tuple(row.values()) for row in source.table()] == [(1, 1, None), (2, 2, "Oslo"), (3, 2**40, None)]


def test_a_table_can_return_to_an_earlier_avro_schema(source):
    schemas = [change_schema(each) for each in (KEY, struct(no=INT, extra=INT), KEY)]
    source.publish([({"no": 1}, source.encode("avro", each, change({"no": 1, "extra": 2}))) for each in schemas])
    source.init()
    assert source.table() == [{"no": 1}]


@pytest.mark.parametrize("key_converter", ["json", "bare", "avro"])
def test_close_times_remain_different_keys(source, key_converter):
    texts = ["2026-01-01T00:00:00.0000001Z", "2026-01-01T00:00:00.0000002Z"]
    micros = [datetime(1970, 1, 1, 0, 0, 0, number, UTC) for number in (1, 2)]
    cases = {
        "nanos": (temporal("NanoTimestamp"), [10**18, 10**18 + 100], None),
        "times": (temporal("NanoTime"), [0, 100], None),
        "zoned": (temporal("ZonedTimestamp", "string"), texts, None),
        "micros": (temporal("MicroTimestamp"), [1, 2], micros),
    }
    for name, (kind, sent, _) in cases.items():
        row = struct(at=kind)
        keys = [source.encode(key_converter, row, {"at": at}) for at in sent]
        values = [source.encode("json", change_schema(row), change({"at": at})) for at in sent]
        source.publish(zip(keys, values, strict=True), name, sampled=1)
    source.init()
    expected = {f"shop.{name}": [{"at": at} for at in stored or sent] for name, (_, sent, stored) in cases.items()}
    assert source.tables() == expected


def test_similar_table_names(source):
    names = "api", "api_key", "api_keys", "m_2025", "m_2026"
    for name in names:
        source.publish(source.events(), name)
    (note,) = [line for line in source.init().stderr.splitlines() if "publish.via.partition.root" in line]
    assert "m_2025" in note and "m_2026" in note and "api" not in note
    assert source.tables() == {f"shop.{name}": TABLE for name in names}


def test_the_newest_schema_can_be_in_any_partition(source, make_topic):
    topic = make_topic(3, f"{source.prefix}.t")
    for partition, (name, timestamp) in enumerate([("a", 1), ("b", 3), ("c", 2)]):
        value = source.encode("json", change_schema(struct(no=INT, **{name: INT})), change({"no": 1, name: 7}))
        at = int(datetime.now(UTC).timestamp() + 60 * timestamp) * 1000
        source.producer.send(topic, json.dumps(value).encode(), b"1", partition=partition, timestamp_ms=at).get(60)
    source.init()
    assert load_pipeline("shop").sinks[0].columns == "b int"


def test_flattened_documents_keep_every_field(source):
    documents = [{"_id": "x", "id": "own"}, {"_id": "y", "city": "Oslo"}]
    rows = [each | {"__deleted": "false"} for each in documents]
    source.publish(({"id": row["_id"]}, source.encode("json", struct(**dict.fromkeys(row, TEXT)), row)) for row in rows)
    source.init()
    assert [(row["id"], row["city"]) for row in source.table()] == [("own", None), (None, "Oslo")]


def test_json_schema_envelopes_are_mirrored_without_the_registry(source):
    row = {"type": "object", "properties": {"no": {"type": "integer"}}}
    schema = {"type": "object", "properties": {"op": {"type": "string"}, "source": row, "before": row, "after": row}}
    source.registry.answers = [answer(schema, id=1, version=1, schemaType="JSON")]
    source.publish((framed(1, None, {"no": n}), framed(1, None, change({"no": n}, op))) for op, n, _ in CHANGES)
    assert "omit --registry" in source.init("--registry", "r", code=3).stderr
    source.init()
    assert source.table() == [{"no": 1}]


def test_first_sink(source):
    source.publish([(None, {"ID": 1, "v": 1}), (None, {"ID": 1, "v": 2})])
    source.init("--sink", "first", "--key", "id bigint", routes=False)
    assert source.table() == [{"id": 1, "v": 1}]


def test_plain_avro_in_a_compacted_topic(source):
    values = [source.encode("avro", struct(code=TEXT, n=INT), {"code": "a", "n": n}) for n in (1, 2)]
    source.publish([("a", value) for value in values], policy="compact")
    with pytest.raises(SettingsError, match="is compacted"):
        source.init("--sink", "append", routes=False)
    source.init(routes=False)
    assert source.table() == [{"code": "a", "n": 2}]


def paste(source, name, output):
    imports, _, routes = output.partition("\n")
    path = source.folder / f"{name}.py"
    path.write_text(f"{imports}\n" + path.read_text().replace("routes=[\n", f"routes=[\n{routes}"))
    source.run("migrate", name)


def test_mixed_topics_get_two_pipelines(source):
    source.publish(source.events(), "a", policy="compact")
    source.publish(source.events(), "b")
    source.run(*re.search(r"migrate [^;]+", source.init().stdout)[0].split())
    assert (source.tables(), source.tables("shop_compacted")) == ({"shop.b": TABLE}, {"shop.a": TABLE})
    assert "already has a route" in source.init().stderr


def test_status_names_new_topics_until_they_have_routes(source, monkeypatch):
    def follow(name, table):
        (command,) = re.findall(rf"reads topic \w+\.{table}\. Run `ratchet (.*)`", source.run("status", name).stdout)
        return source.run(*shlex.split(command))

    monkeypatch.setattr("ratchet.commands.retained_offsets._PATIENCE_SECONDS", 60)
    source.publish(source.events("avro"), policy="compact")
    source.init()
    source.run("migrate")
    source.publish(source.events(), "plain")
    assert "migrate shop_uncompacted" in follow("shop", "plain").stderr
    source.run("migrate", "shop_uncompacted")
    source.publish(source.events("avro"), "later", policy="compact")
    source.subjects[f"{source.prefix}.later-value"] = source.subjects[f"{source.prefix}.t-value"]
    result = follow("shop_uncompacted", "later")
    assert "Add these routes to pipeline shop," in result.stderr
    paste(source, "shop", result.stdout)
    assert [each["new_topics"]["names"] for each in json.loads(source.run("status", "--json").stdout)] == [[], []]
    assert source.tables() | source.tables("shop_uncompacted") == dict.fromkeys(
        ["shop.t", "shop.plain", "shop.later"], TABLE
    )

    answered = Event()
    monkeypatch.setattr("ratchet.source.topics.Topics.names", lambda _: answered.wait(60))
    monkeypatch.setattr("ratchet.commands.retained_offsets._PATIENCE_SECONDS", 0.01)
    assert "new topics were not checked" in source.run("status", "shop").stdout
    answered.set()


def test_topic_pattern_is_checked_but_not_hashed():
    route = Route(Topic("t", value=Json("n int")), sinks=[Append("t", columns="n int")])
    assert len({Pipeline(name="p", routes=[route], topic_pattern=each).code_hash for each in (None, "t.*")}) == 1
    with pytest.raises(SpecError, match="not a valid regular expression"):
        Pipeline(name="p", routes=[route], topic_pattern="(")
    with pytest.raises(SpecError, match="applies only to routes"):
        Pipeline(name="p", source=route.source, sinks=route.sinks, topic_pattern="t")


@pytest.mark.parametrize("routes", [False, True])
@pytest.mark.parametrize("notes", [["a", "none"], ["a", None]])
def test_connector_settings_and_nullable_defaults(source, routes, notes):
    required = {**TEXT, "optional": False, "default": "new"}
    schema = change_schema(struct(no=INT, state=required, note={**TEXT, "optional": True, "default": "none"}))
    events = (change({"no": 1, "state": "new", "note": note}) for note in notes)
    source.publish((source.encode("json", KEY, {"no": 1}), source.encode("json", schema, each)) for each in events)
    output = source.init(routes=routes).stderr
    assert all(each in output for each in re.findall(r"^\S+=\w+$", SETTINGS, re.MULTILINE))
    assert re.findall(r"in place of null: (.*?)\.", output) == ([] if None in notes else ["note"])


def test_nullable_default_in_avro(source, monkeypatch):
    def with_default(schema, convert=avro_schema):
        result = convert(schema)
        for each in result.get("fields", ()):
            each |= {"type": each["type"][::-1], "default": 0} if each["name"] == "day" else {"default": None}
        return result

    monkeypatch.setitem(globals(), "avro_schema", with_default)
    source.publish(source.events("avro", "tombstone"))
    assert re.search(r"in place of null: day\. .*ignore.default.for.nullables=true", source.init().stderr)
