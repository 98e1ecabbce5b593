"""Spark Connect parameters, as Spark's own client reads them."""

from types import SimpleNamespace

import pytest
from pyspark.sql.connect.client import DefaultChannelBuilder

from ratchet.airflow.config.spark_target import target_of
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


def test_a_header_named_like_a_token_does_not_count_as_encryption():
    assert "not encrypted" in target("spark", {"x-token": "secret"}, password=None).in_clear


def test_notes_and_session_ids_are_not_sent():
    extra = {"owner": "ann", "content-type": "text/plain", "session_id": "a"}
    assert target("spark/;session_id=b;queue=etl", extra).url == "sc://spark:443/;queue=etl;token=secret"
