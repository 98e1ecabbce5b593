"""Connections that a transform reads with `lookup`."""

import json
from functools import cache
from traceback import format_exception

import pyarrow as pa
import pytest

from ratchet import Append, Json, Pipeline, Topic, lookup
from ratchet.airflow import connections
from ratchet.commands import context
from ratchet.errors import SettingsError, SpecError, TransformError
from ratchet.testing import run
from ratchet.transforms.lookups import provided
from ratchet.values.endpoint import Endpoint

PASSWORD = "canary p@ss/'\\"
LOGIN = {"host": "db", "port": 5433, "login": "ann", "password": PASSWORD}


def transform(rows: pa.Table) -> dict[str, pa.Table]:
    rates = lookup("rates")
    match rows["a"][0].as_py():
        case "message":
            raise ValueError(f"no {rates.url} {rates.password} {rates.extra} {rates}")
        case "cause":
            raise ValueError("no") from KeyError(rates.password)
    return {"rows": rows.append_column("host", pa.array([rates.host] * len(rows)))}


cached_lookup = cache(lookup)


def caching(rows: pa.Table) -> dict[str, pa.Table]:
    raise ValueError(f"no answer from {cached_lookup('rates').url} for {cached_lookup('rates').password}")


def spec_of(**changes) -> Pipeline:
    source, sinks = Topic("orders", value=Json("a string")), [Append("rows", columns="host string")]
    fields = {"transform": f"{__name__}:transform", "lookups": ["rates"], **changes}
    return Pipeline(name="orders", source=source, sinks=sinks, **fields)


def from_airflow(monkeypatch, **fields) -> dict[str, Endpoint]:
    monkeypatch.setenv("AIRFLOW_CONN_RATES", json.dumps(LOGIN | fields))
    return connections.lookups(spec_of())


@pytest.mark.parametrize(
    ("kind", "schema", "url"),
    [
        ("postgres", "a b", "postgresql://ann:canary%20p%40ss%2F%27%5C@db:5433/a%20b"),
        ("http", None, "http://db:5433"),
        ("redis", "3", "db"),
    ],
)
def test_fields(monkeypatch, kind, schema, url):
    with provided(spec_of(), from_airflow(monkeypatch, conn_type=kind, schema=schema, extra={"region": "eu"})):
        assert vars(lookup("rates")) == {**LOGIN, "url": url, "schema": schema, "extra": {"region": "eu"}}


def test_commands_read_the_environment(monkeypatch):
    variables = {"RATCHET_KAFKA": "{}", "RATCHET_CONNECTIONS": '{"rates": {"url": "postgresql://there/rates"}}'}
    monkeypatch.setattr(context, "variables", lambda: variables)
    assert run(spec_of(), [{"a": "x"}], endpoints=context.endpoints(spec_of()))["rows"] == [{"host": "there"}]


@pytest.mark.parametrize("private", [False, True])
@pytest.mark.parametrize("where", ["message", "cause"])
def test_errors_hide_secrets(monkeypatch, where, private):
    endpoints = from_airflow(monkeypatch, conn_type="postgres", extra={"api": {"keys": ["canary-key"]}})
    with pytest.raises(TransformError, match="transform raised") as caught:
        run(spec_of(private=private), [{"a": where}], endpoints=endpoints)
    assert "canary" not in "".join(format_exception(caught.value))
    assert private or "ValueError: no" in str(caught.value)


@pytest.mark.parametrize(
    "endpoint",
    [
        Endpoint("db", "ann", PASSWORD),
        Endpoint("postgresql://ann:canary!%2f@db/rates"),
        Endpoint("postgresql://ann@db/rates?sslmode=require&password=canary"),
        Endpoint("https://db/rates?api_key=canary+1"),
    ],
)
def test_later_batches_hide_the_secrets_of_a_cached_lookup(endpoint):
    cached_lookup.cache_clear()
    for _ in range(2):
        with pytest.raises(TransformError, match="no answer from .*db") as caught:
            run(spec_of(transform=f"{__name__}:caching"), [{"a": "x"}], endpoints={"rates": endpoint})
        assert "canary" not in "".join(format_exception(caught.value))


def test_mistakes_are_explained():
    with pytest.raises(SettingsError, match="'rates' is not in the spec's lookups"):
        run(spec_of(lookups=[]), [{"a": "x"}], endpoints={"rates": Endpoint("db")})
    with pytest.raises(SettingsError, match="'rates' was not provided"):
        run(spec_of(), [{"a": "x"}])
    with pytest.raises(SettingsError, match="outside a running transform"):
        lookup("rates")
    with pytest.raises(SpecError, match="lookups: only a Python transform"):
        spec_of(transform=None)


def test_lookups_are_not_hashed():
    assert spec_of().plan_hash == spec_of(lookups=[]).plan_hash
