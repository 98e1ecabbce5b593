"""The admin client, consumer, reader and producer with valid, invalid and expiring credentials."""

import shutil
import socket
import time
import traceback

import pytest

from ratchet.errors import BrokerUnreachable, SettingsError
from ratchet.source.config import configured
from ratchet.source.fetch.reader import ColumnarSource
from ratchet.source.kafka import Kafka
from tests.source.topics import make_topic

from .callbacks import token
from .clients import VALUES, check_all, committed, offsets, producer, reader, whole
from .cluster import LOGINS, SESSION_SECONDS

pytestmark = pytest.mark.all
KEYTAB, PRINCIPAL = "sasl.kerberos.keytab", "sasl.kerberos.principal"
LIFETIME = 3 * SESSION_SECONDS


def check_failure(cluster, properties, topic, error, message):
    for client in (offsets, reader, producer):
        with pytest.raises(error, match=message) as raised:
            client(properties, topic)
        assert cluster.leaks("".join(traceback.format_exception(raised.value))) == []


@pytest.mark.parametrize("login", LOGINS)
def test_every_client_logs_in(cluster, topic, login):
    check_all(cluster.plain, cluster.properties(login), topic)


@pytest.mark.parametrize(
    ("login", "name", "value", "message"),
    [
        ("callback", "oauth_cb", "absent.token", "No module named 'absent'"),
        ("pem_pair", "ssl.key.password", "", "ssl.key.password"),
        ("pem_pair", "ssl.key.location", "{files}/stranger.key", "KEY_VALUES_MISMATCH"),
        ("pem_pair", "ssl.key.location", "-----BEGIN s3cret", "No such file"),
        ("pem_pair", "ssl.certificate.location", "{files}/expired.pem", "unexpired client certificate"),
        ("inline_pem", "ssl.key.pem", "s3cret", "cannot load .* ssl.keystore.key"),
        ("single_quotes", "ssl.ca.pem", "", "cannot load .* ssl.truststore.certificates"),
        ("pkcs12", "ssl.keystore.password", "wrong-s3cret", "ssl.keystore.password"),
        ("pkcs12", "ssl.keystore.location", "{files}/trust.p12", "no private key"),
        ("pkcs12", "ssl.truststore.location", "{files}/trust.jks", "keytool -importkeystore"),
        ("keytab", KEYTAB, "{files}/absent", "Make the keytab readable"),
        ("keytab", PRINCIPAL, "stranger", "as stranger: .*Check the keytab"),
        ("keytab", "sasl.kerberos.service.name", "other", "other/localhost.* not found in Kerberos database"),
    ],
)
def test_invalid_credentials_are_named(cluster, topic, login, name, value, message):
    properties = cluster.properties(login, {name: value.format(files=cluster.files)})
    check_failure(cluster, properties, topic, SettingsError, message)


def test_a_failing_callback_is_an_outage(cluster, topic, monkeypatch):
    monkeypatch.setattr(cluster.identity, "broken", 503)
    check_failure(cluster, cluster.properties("callback"), topic, BrokerUnreachable, "RuntimeError at .*callbacks.py")


def test_an_unreachable_kdc_is_an_outage(cluster, topic, monkeypatch, tmp_path):
    properties = cluster.properties("keytab", {KEYTAB: cluster.kdc.add("late"), PRINCIPAL: "late"})
    with socket.socket() as closed, monkeypatch.context() as patch:
        closed.bind(("127.0.0.1", 0))
        config = cluster.kdc.config.read_text().replace(f":{cluster.kdc.port}", f":{closed.getsockname()[1]}")
        (tmp_path / "krb5.conf").write_text(config)
        patch.setenv("KRB5_CONFIG", str(tmp_path / "krb5.conf"))
        check_failure(cluster, properties, topic, BrokerUnreachable, "Check that the KDC")
    offsets(properties, topic)


def test_without_a_keytab_the_ticket_cache_is_used(cluster, topic, monkeypatch, tmp_path):
    properties, cache = configured(cluster.at("kerberos")).properties, f"FILE:{tmp_path}/cache"
    monkeypatch.setenv("KRB5CCNAME", cache)
    with pytest.raises(SettingsError, match="run kinit"):
        offsets(properties, topic)
    cluster.kdc.run("kinit", "-c", cache, "-kt", cluster.kdc.add("cached"), "cached")
    offsets(properties, topic)


@pytest.mark.parametrize("login", ["callback", "keytab"])
def test_credentials_expire_during_a_read_and_a_transaction(cluster, topic, login, monkeypatch):
    monkeypatch.setattr(cluster.identity, "lasts", LIFETIME)
    changes = {KEYTAB: cluster.kdc.add("brief", LIFETIME), PRINCIPAL: "brief"} if login == "keytab" else {}
    properties, target = cluster.properties(login, changes), make_topic(cluster.plain)

    def logins() -> int:
        return cluster.kdc.logins("brief") if changes else len(cluster.identity.issued)

    with (
        ColumnarSource(properties, fetch_bytes=1).read([whole(topic)]) as reading,
        producer(properties, target) as sender,
    ):
        batches = [next(reading)]
        sender.put(target, b"before", b"key")
        before = logins()
        if changes:
            cluster.kdc.rotate("brief")
        time.sleep(LIFETIME + 1)
        batches += reading
        assert logins() > before
        sender.put(target, b"after", b"key")
        with Kafka(properties) as client:
            for pause in (LIFETIME + 1, 0):
                assert client.offsets(topic).stable == {0: len(VALUES)}
                assert client.committed_records_between(whole(topic)) == len(VALUES)
                time.sleep(pause)
        sender.commit()
    assert [value for batch in batches for value in batch["_value"].to_pylist()] == VALUES
    assert committed(cluster.plain, target) == [b"before", b"after"]


def test_a_renewed_certificate_needs_no_new_client(cluster, topic, tmp_path):
    path = shutil.copy(cluster.files / "expired.pem", tmp_path)
    with Kafka(cluster.properties("pem_pair", {"ssl.certificate.location": path})) as client:
        with pytest.raises(SettingsError, match="client certificate"):
            client.offsets(topic)
        shutil.copy(cluster.files / "chain.pem", path)
        assert client.offsets(topic).stable == {0: len(VALUES)}


def test_the_search_finds_each_kind_of_secret(cluster):
    issued, _ = token(cluster.extra("callback")["sasl.oauthbearer.config"])
    for secret in (issued, cluster.extra("inline_pem"), cluster.extra("pkcs12")):
        assert len(cluster.leaks(repr(secret))) == 1
