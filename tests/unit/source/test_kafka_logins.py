"""Kafka login properties are honored or refused by name. No test here opens a connection."""

import json
import re
import socket
import ssl
import sys
import time

import pytest

from ratchet.airflow.connections import kafka_properties
from ratchet.errors import SettingsError
from ratchet.source import cloud_tokens, jaas, kerberos, token_provider
from ratchet.source.config import configured
from ratchet.source.properties import check_for_spark, client_settings, login_modules, unfit_for_columnar
from ratchet.source.token_callback import Callback

SASL = {"security.protocol": "SASL_SSL"}
OAUTH = {**SASL, "sasl.mechanism": "OAUTHBEARER"}
CALLBACK = {**OAUTH, "oauth_cb": "json:loads"}
KEYTAB = {**SASL, "sasl.kerberos.keytab": "/k", "sasl.kerberos.principal": "ann"}
PAIR = {"security.protocol": "SSL", "ssl.key.location": "/k", "ssl.certificate.location": "/c"}
INLINE = {"security.protocol": "SSL", "ssl.key.pem": "s3cret", "ssl.certificate.pem": "c"}
MSK = "b-1.a.c2.kafka.eu-west-1.amazonaws.com:9098"
KRB5 = f"{kerberos.MODULE} required"


def properties_of(extra: dict[str, str]) -> dict[str, str]:
    return configured({"bootstrap.servers": "a:1", **extra}).properties


def provider_returning(result: object):
    extra = {**CALLBACK, "sasl.oauthbearer.config": json.dumps(result), "sasl.oauthbearer.extensions": "pool=p"}
    return client_settings(properties_of(extra))["sasl_oauth_token_provider"]


@pytest.mark.parametrize(
    ("written", "password"),
    [
        ("'a//b+=;'", "a//b+=;"),
        (r"""'it\'s "x"'""", 'it\'s "x"'),
        ("bare-word", "bare-word"),
        (r'"\t\101\\n"', "\tA\\n"),
        ('"new" /* password="old" */', "new"),
    ],
)
def test_jaas_values_are_read_as_in_java(written, password):
    config = f"PlainLoginModule required username='ann' password={written};"
    assert client_settings(properties_of({jaas.PROPERTY: config}))["sasl_plain_password"] == password


@pytest.mark.parametrize(
    ("extra", "message"),
    [
        ({"bootstrap.servers": "a.servicebus.windows.net:9093"}, "Azure Event Hubs is not supported"),
        ({"sasl.mechanism": "AWS_MSK_IAM"}, "Set it to OAUTHBEARER"),
        ({**CALLBACK, "oauth_cb": "token"}, "not an import path"),
        ({**CALLBACK, "security.protocol": "SSL"}, "oauth_cb requires"),
        ({**CALLBACK, "sasl.oauthbearer.scope": "a"}, "oauth_cb conflicts with sasl.oauthbearer.scope"),
        ({**OAUTH, "sasl.oauthbearer.config": "s3cret"}, "requires oauth_cb"),
        ({**OAUTH, "bootstrap.servers": f"{MSK},other:1"}, "OAUTHBEARER authentication requires"),
        ({**OAUTH, "bootstrap.servers": MSK, "security.protocol": "SASL_PLAINTEXT"}, "authentication requires"),
        ({**OAUTH, jaas.PROPERTY: "OAuthBearerLoginModule required clientSecret='s3cret=a;"}, "unmatched quote"),
        ({jaas.PROPERTY: "ScramLoginModule required username=a password=s3cret tokenauth=true;"}, "tokenauth in"),
        ({**KEYTAB, "sasl.mechanism": "PLAIN"}, "sasl.kerberos.keytab requires sasl.mechanism=GSSAPI"),
        ({**KEYTAB, "sasl.kerberos.kinit.cmd": "s3cret"}, "sasl.kerberos.kinit.cmd is not supported"),
        ({**SASL, "sasl.kerberos.keytab": "/k"}, "sasl.kerberos.principal"),
        ({**SASL, jaas.PROPERTY: f'{KRB5} keyTab="/k" principal=ann;'}, "useKeyTab=true"),
        ({**SASL, jaas.PROPERTY: f"{KRB5} useTicketCache=true renewTGT=true;"}, "renewTGT in"),
        ({**PAIR, "ssl.key.pem": "s3cret"}, "one key and one chain"),
        ({**PAIR, "ssl.keystore.password": "s3cret"}, "belongs in ssl.key.password"),
        ({**PAIR, "ssl.ca.pem": "c", "ssl.ca.location": "/c"}, "conflicts with ssl.truststore.location"),
    ],
)
def test_a_login_that_cannot_be_honored_is_refused(extra, message):
    with pytest.raises(SettingsError, match=re.escape(message)) as raised:
        client_settings(properties_of(extra))
    assert "s3cret" not in str(raised.value)


@pytest.mark.parametrize(
    ("extra", "name"), [(CALLBACK, "oauth_cb"), (PAIR, "ssl.key.location"), (INLINE, "ssl.keystore.key")]
)
def test_sparks_source_refuses_by_name(extra, name):
    with pytest.raises(SettingsError, match=f"Spark's Kafka source cannot use .*{name}"):
        check_for_spark(properties_of(extra))


@pytest.mark.parametrize(
    ("servers", "callback"),
    [
        (f"{MSK}, {MSK}", Callback(cloud_tokens.MSK, "eu-west-1")),
        ("boot-a.c1.kafka-serverless.cn-north-1.amazonaws.com.cn:9098", Callback(cloud_tokens.MSK, "cn-north-1")),
        ("bootstrap.a.us-central1.managedkafka.b.cloud.goog:9092", Callback(cloud_tokens.GOOGLE, None)),
    ],
)
def test_a_managed_service_implies_its_callback(servers, callback):
    assert client_settings({**OAUTH, "bootstrap.servers": servers})["sasl_oauth_token_provider"].grant == callback


@pytest.mark.parametrize(
    ("extra", "modules"),
    [
        (PAIR, []),
        (INLINE, ["cryptography"]),
        (KEYTAB, ["gssapi"]),
        (CALLBACK, ["json"]),
        ({**OAUTH, "bootstrap.servers": MSK}, ["aws_msk_iam_sasl_signer"]),
    ],
)
def test_workers_read_with_these_modules(extra, modules):
    assert unfit_for_columnar(properties_of(extra)) is None
    assert login_modules(properties_of(extra)) == modules


def test_a_callback_adds_extensions(monkeypatch):
    monkeypatch.setattr(token_provider, "_cache", {})
    provider = provider_returning(["s3cret", time.time() + 600, "ann", {"cluster": "c"}])
    assert (provider.token(), provider.extensions()) == ("s3cret", {"pool": "p", "cluster": "c"})
    assert "s3cret" not in repr(token_provider._cache)


@pytest.mark.parametrize("result", ["s3cret", ["", 9e9], ["s3cret", "s3cret"], ["s3cret", 900], ["s3cret", 2e12]])
def test_an_invalid_callback_result_is_refused(result):
    with pytest.raises(SettingsError, match="oauth_cb json.loads returned") as raised:
        provider_returning(result).token()
    assert "s3cret" not in str(raised.value)


def test_airflow_must_allow_the_callback(monkeypatch):
    connection = {"conn_type": "kafka", "extra": properties_of(CALLBACK)}
    monkeypatch.setenv("AIRFLOW_CONN_CALLED", json.dumps(connection))
    with pytest.raises(SettingsError, match=r"Add it to \[apache_kafka\] callback_allowlist"):
        kafka_properties("called")
    monkeypatch.setenv("AIRFLOW__APACHE_KAFKA__CALLBACK_ALLOWLIST", "a.b, json:loads")
    assert kafka_properties("called")["oauth_cb"] == "json:loads"


def test_kerberos_names_its_extra(monkeypatch):
    from kafka.net.sasl import get_sasl_mechanism

    monkeypatch.setitem(sys.modules, "gssapi", None)
    settings = client_settings(properties_of(KEYTAB))
    with pytest.raises(SettingsError, match="needs the kerberos extra"):
        get_sasl_mechanism("GSSAPI")(host="a", **settings)


def test_tls_1_2_can_be_disabled():
    settings = client_settings(properties_of({"security.protocol": "SSL", "ssl.enabled.protocols": "TLSv1.3"}))
    with settings["ssl_context"].wrap_socket(socket.socket(), server_hostname="a") as unconnected:
        assert unconnected.context.minimum_version == ssl.TLSVersion.TLSv1_3
