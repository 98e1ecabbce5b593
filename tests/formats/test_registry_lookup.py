"""Schema lookup with contexts, deleted versions and ACLs, and registered schemas that break Avro's rules."""

import json
from decimal import Decimal
from urllib.parse import unquote

import pyarrow as pa
import pytest

from ratchet import Avro, Topic
from ratchet.errors import NotGranted
from ratchet.formats.envelope import Envelope
from ratchet.formats.registry import client as registry
from ratchet.testing.records import batch_of
from ratchet.values.endpoint import Endpoint

from .test_registry import UNKNOWN, answering, framed


def record(name="R", **fields):
    return {"type": "record", "name": name, "fields": [{"name": n, "type": t} for n, t in fields.items()]}


def answer(schema, **more):
    return 200, {"schema": json.dumps(schema), **more}


OURS, FOREIGN = record(v="int"), record(other="int")
VALUE = framed(1, OURS, {"v": 50})


@pytest.fixture(scope="module")
def running():
    with answering(None) as server:
        yield server


@pytest.fixture
def server(running, monkeypatch):
    monkeypatch.setattr(registry, "_known", {})
    running.requests.clear()
    return running


def read(server, *values, columns="v int", topics=("t",), **extra):
    topic = Topic(list(dict.fromkeys(topics)), value=Avro(columns, registry="r"))
    endpoints = {"r": Endpoint(server.endpoint.url, extra=extra)}
    opened = Envelope(topic, endpoints=endpoints, topics_of=lambda _: pa.array(topics)).open(batch_of(values))
    return opened.rows["v"].to_pylist(), opened.dead["error"].to_pylist()


def paths(server):
    return [unquote(path) for path, _ in server.requests]


def test_each_topic_resolves_an_id_under_its_own_subject(server):
    server.answers = [answer(FOREIGN), answer(OURS)]
    assert read(server, VALUE, VALUE, VALUE, topics=("a", "b", "a")) == ([None, 50, None], [])
    assert read(server, VALUE, topics=("b",)) == ([50], [])
    assert paths(server) == ["/schemas/ids/1?subject=a-value", "/schemas/ids/1?subject=b-value"]


def test_an_id_of_another_subject_is_found_in_the_connections_context(server):
    server.answers = [UNKNOWN, answer(OURS)]
    assert read(server, VALUE, context="eu") == ([50], [])
    assert paths(server) == ["/schemas/ids/1?subject=:.eu:t-value", "/schemas/ids/1?subject=:.eu:"]


@pytest.mark.parametrize(("extra", "more"), [({"context": ".eu"}, {}), ({}, {"subject": ":.eu:t-value"})])
def test_references_are_read_in_the_referrers_context_even_if_deleted(server, extra, more):
    references = [{"name": "R", "subject": "inner", "version": 2}]
    server.answers = [answer(record("Outer", a="R"), references=references, **more), answer(OURS)]
    assert read(server, VALUE, columns="v int from a.v", **extra) == ([50], [])
    assert paths(server)[1] == "/subjects/:.eu:inner/versions/2?deleted=true"


def test_a_forbidden_id_names_its_record_and_can_be_declared_unknown(server):
    server.answers = [answer(OURS), (403, {})]
    values = [VALUE] * 3 + [framed(77, OURS, {"v": 1}), VALUE]
    with pytest.raises(NotGranted, match=r'"unknown_ids": \[77\].* _partition 0, _offset 3'):
        read(server, *values)
    rows, (error,) = read(server, *values, unknown_ids=[77])
    assert rows == [50] * 4 and "schema 77 is not in the registry" in error


def test_an_invalid_default_of_the_writer_does_not_matter(server):
    server.answers = [answer(record() | {"fields": [{"name": "v", "type": "string", "default": None}]})]
    assert read(server, framed(1, record(v="string"), {"v": "a"}), columns="v string") == (["a"], [])


@pytest.mark.parametrize(
    ("scale", "unscaled", "expected"),
    [(127, 125 * 10**126, "12.50"), (127, 125 * 10**126 + 1, None), (38, 125 * 10**37, "12.50"), (-2, 7, "700")],
)
def test_a_decimal_is_exact_whatever_its_schemas_precision(server, scale, unscaled, expected):
    server.answers = [answer(record(v={"type": "bytes", "logicalType": "decimal", "precision": 64, "scale": scale}))]
    value = framed(1, record(v="bytes"), {"v": unscaled.to_bytes(60, "big")})
    rows, errors = read(server, value, columns="v decimal(12,2)")
    assert (rows, len(errors)) == (([Decimal(expected)], 0) if expected else ([], 1))
