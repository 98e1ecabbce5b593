"""A connection's login settings are used or rejected by name."""

import json

import pytest
from requests import Request

from ratchet import Files, Iceberg, SqlTable, extras
from ratchet.airflow import connections
from ratchet.errors import SettingsError
from ratchet.formats.registry.client import Registry
from ratchet.ledger.database import iam

READERS = {
    "postgres": lambda: connections.ledger_url("c"),
    "http": lambda: Registry("c", connections.endpoint("c")),
    "aws": lambda: connections.connection_of(None, Files("s3://lake/a", store="c")),
    "wasb": lambda: connections.connection_of(None, Files("abfss://lake@ann.dfs.core.windows.net/a", store="c")),
    "mysql": lambda: connections.connection_of(None, SqlTable("a", database="c")),
    "iceberg": lambda: json.loads(connections.connection_of(None, Iceberg("a.b", catalog="c"))),
}


@pytest.fixture
def read(monkeypatch):
    monkeypatch.setitem(extras.MODULES, "aws", ("not_installed",))

    def read(kind: str, extra: dict, **fields):
        login = {"host": None if kind == "aws" else "db", "login": "ann", "password": "canary"}
        monkeypatch.setenv("AIRFLOW_CONN_C", json.dumps({"conn_type": kind, "extra": extra, **login, **fields}))
        return READERS[kind]()

    return read


@pytest.mark.parametrize(
    ("kind", "extra", "message"),
    [
        ("postgres", {"iam": True}, "'iam' in its extra needs the aws extra"),
        ("postgres", {"iam": "maybe"}, "'iam' in its extra must be"),
        ("postgres", {"iam": True, "redshift": True}, "'redshift'"),
        ("postgres", {"iam": True, "azure_conn_id": "a"}, "'azure_conn_id'"),
        ("postgres", {"ssl_mode": "require"}, "'ssl_mode'"),
        ("postgres", {"sqlalchemy_query": {"sslmode": "require"}}, "'sqlalchemy_query.sslmode'"),
        ("http", {"token": "canary\n"}, "line break"),
        ("aws", {"role_arn": "canary"}, "'role_arn' in its extra needs the aws extra"),
        ("aws", {"profile_name": "canary"}, "'profile_name' in its extra needs the aws extra"),
        ("aws", {"config_kwargs": {"signature_version": "unsigned"}}, "'signature_version'"),
        ("iceberg", {"type": "glue"}, "For AWS Glue, use its REST endpoint"),
        ("iceberg", {"type": "HIVE"}, "For a Hive metastore"),
        ("iceberg", {"role_arn": "canary"}, "'role_arn'"),
        ("iceberg", {"s3.profile-name": "canary"}, "'s3.profile-name'"),
        ("iceberg", {"rest.sigv4-enabled": True, "client.role-arn": "canary"}, "'client.role-arn'"),
        ("iceberg", {"auth.type": "basic"}, "'auth.type'"),
        ("iceberg", {"auth": {"type": "noop"}}, "'auth' in its extra overrides"),
        ("iceberg", {"credential": "bob:canary"}, "'credential' in its extra differs"),
    ],
)
def test_rejected_by_name(read, kind, extra, message):
    with pytest.raises(SettingsError, match=f"connection 'c'.*{message}") as caught:
        read(kind, extra)
    assert "canary" not in str(caught.value)


def test_other_settings_need_no_provider(read):
    extra = {"iam": "false", "aws_conn_id": "a", "author": "x", "cursor": "dictcursor", "user": "ann", "dbname": "d"}
    assert read("postgres", extra) == "postgresql://ann:canary@db/d"
    assert read("aws", {"role_arn": "", "config_kwargs": {"retries": {"mode": "standard"}}}) == read("aws", {})
    assert read("http", {"verify": True, "timeout": 5, "Content-Type": "application/json"})


@pytest.mark.parametrize("kind", sorted(READERS.keys() - {"http"}))
def test_a_generic_connection_is_read_as_the_expected_type(read, kind):
    fields = {"wasb": {"host": None, "password": "a2V5"}, "mysql": {"schema": "shop"}}.get(kind, {})
    assert read(kind, {}, conn_type="generic", **fields) == read(kind, {}, **fields)


def test_a_generic_connection_does_not_drop_its_role(read):
    with pytest.raises(SettingsError, match="'role_arn' in its extra needs the aws extra"):
        read("aws", {"role_arn": "a"}, conn_type="generic")


def test_a_sql_catalog_uses_the_login(read):
    assert read("iceberg", {"type": "sql"}, host="postgresql://db/d")["uri"] == "postgresql://ann:canary@db/d"
    with pytest.raises(SettingsError, match="differs from that in 'uri'"):
        read("iceberg", {"type": "sql"}, host="postgresql://bob@db/d")


def test_a_url_cannot_have_iam_and_a_password():
    with pytest.raises(SettingsError, match="both a password and iam=true"):
        iam.libpq_url("postgresql://ann:canary@db/d?iam=true")


@pytest.mark.parametrize("login", ["ann", None])
def test_a_registry_prefers_its_token_and_always_verifies(read, login):
    registry = read("http", {"token": "t", "verify": False}, login=login)
    request = Request("GET", "http://127.0.0.1", auth=registry._options["auth"]).prepare()
    assert (request.headers["Authorization"], registry._options["verify"]) == ("Bearer t", True)


def test_ordinary_words_and_disabled_settings_are_harmless(read):
    notes = dict.fromkeys(["authors", "author_email", "certified_by", "lossless", "tokenized", "profiler"], "x")
    notes |= dict.fromkeys(["secret_owner", "password_rotated_at", "cert-expiry", "auth.notes"], "x")
    assert read("postgres", notes | {"use_proxy": False, "kerberos": "False"}) == read("postgres", {})


@pytest.mark.parametrize(
    "extra",
    [
        {"adls.anon": "false"},
        {"adls.tenant-id": "t", "adls.account-key": "k"},
        {"adls.read.block-size-bytes": "1024", "gcs.channel.read.chunk-size-bytes": "1024"},
    ],
)
def test_iceberg_storage_properties_are_kept(read, extra):
    assert read("iceberg", extra).items() >= extra.items()
