"""Spark Connect parameters, as Spark's own client reads them."""

import json
import re
from types import SimpleNamespace

import pytest
from pyspark.sql.connect.client import DefaultChannelBuilder

from ratchet.airflow.config.spark_target import target_of
from ratchet.commands.context import optional_spark_url, spark_url
from ratchet.errors import SettingsError


def target(host, extra, password="secret"):
    fields = SimpleNamespace(conn_type="spark_connect", host=host, port=443, login=None, password=password)
    return target_of("spark", fields, extra)


@pytest.mark.parametrize(
    ("host", "extra"),
    [
        ("spark", {"X-Cluster-Id": "a;b=c", "use_ssl": "true", "ui": "http://ui", "My notes": {}}),
        ("sc://spark/;x-cluster-id=a%3Bb=c;use_ssl=true", {"use_ssl": False}),
        ("sc://spark:443/;use_ssl=true;", {"x-cluster-id": "a;b=c", "use_ssl": True}),
    ],
)
def test_parameters_reach_the_client(host, extra):
    client = DefaultChannelBuilder(target(host, extra).url)
    assert (client.endpoint, client.token, client.use_ssl) == ("spark:443", "secret", True)
    assert client.metadata() == [("x-cluster-id", "a;b=c")]


@pytest.mark.parametrize(
    ("host", "extra", "message"),
    [
        ("spark/;token=other-secret", {}, "'token' is set twice"),
        ("spark/;x-key=secret%0A", {}, "'x-key' cannot be sent"),
        ("spark/;secret", {}, "has no value"),
        ("spark:15002", {}, "different ports"),
    ],
)
def test_bad_parameters_are_refused_without_their_values(host, extra, message):
    with pytest.raises(SettingsError, match=message) as refusal:
        target(host, extra)
    assert "secret" not in str(refusal.value)


@pytest.mark.parametrize(
    ("host", "extra"),
    [
        ("spark", {}),
        ("10.0.0.7", {"use_ssl": "false"}),
        ("[2001:db8::1]", {"plaintext": False}),
        ("spark", {"plaintext": "false"}),
        ("spark", {"x-token": "secret"}),
        ("127.example.com", {}),
        ("localhost.example.com", {}),
    ],
)
def test_a_remote_server_needs_tls(host, extra):
    with pytest.raises(SettingsError, match="connection 'spark': .* not be encrypted") as refusal:
        target(host, extra, password=None)
    assert "secret" not in str(refusal.value)
    with_tls, without = (
        DefaultChannelBuilder(target(host, extra | json.loads(remedy), password=None).url)
        for remedy in re.findall(r"\{.*?\}", str(refusal.value))
    )
    assert (with_tls.secure, without.secure) == (True, False)
    assert without.endpoint == f"{host}:443" and "plaintext" not in dict(without.metadata())


@pytest.mark.parametrize("host", ["localhost", "127.0.0.1", "sc://127.0.1.1", "[::1]"])
def test_a_local_server_needs_no_tls(host):
    assert target(host, {}, password=None).url == f"sc://{host.removeprefix('sc://')}:443"


def test_a_token_turns_on_tls(monkeypatch):
    assert DefaultChannelBuilder(target("spark", {}).url).secure
    monkeypatch.setenv("SPARK_CONNECT_AUTHENTICATE_TOKEN", "secret")
    assert DefaultChannelBuilder(target("spark", {}, password=None).url).secure


@pytest.mark.parametrize("read", [spark_url, optional_spark_url])
@pytest.mark.parametrize("url", ["sc://spark", "sc://spark:1/;USE_SSL=true", "sc://spark/;use_ssl=true;use_ssl=false"])
def test_the_variable_needs_tls(monkeypatch, read, url):
    monkeypatch.setenv("RATCHET_SPARK", url)
    assert not DefaultChannelBuilder(url).secure
    with pytest.raises(SettingsError, match="RATCHET_SPARK: .* not be encrypted") as refusal:
        read()
    addresses = []
    for remedy in re.findall("'(sc://.*?)'", str(refusal.value)):
        monkeypatch.setenv("RATCHET_SPARK", remedy.replace("HOST:PORT", "spark:1"))
        addresses.append(read())
    assert addresses == ["sc://spark:1/;use_ssl=true", "sc://spark:1"]


def test_notes_and_session_ids_are_not_sent():
    extra = {"owner": "ann", "content-type": "text/plain", "session_id": "a"}
    assert target("spark/;session_id=b;queue=etl", extra).url == "sc://spark:443/;queue=etl;token=secret"
