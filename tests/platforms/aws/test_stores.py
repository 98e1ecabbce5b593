"""Roles and profiles for object stores and catalogs."""

import json
import logging
import pickle
from traceback import format_exception
from uuid import uuid4

import pyarrow.parquet as pq
import pytest
from pyarrow.fs import FileSelector

from ratchet import Append, DeltaLake, Files, Iceberg, Json, Pipeline, Topic
from ratchet.airflow import connections
from ratchet.airflow.config import aws
from ratchet.destinations.port import Owner
from ratchet.destinations.storage.errors import is_transient
from ratchet.destinations.storage.store import ObjectStore
from ratchet.errors import DestinationRefused, DestinationUnreachable, SettingsError
from ratchet.sinks.writer import Writer
from ratchet.testing import Sandbox
from tests.kafka.security import certificates

from .cloud import KEY, REGION, ROLE, SECRET

pytestmark = pytest.mark.all
FILES = Files("s3://lake/files", store="role")


def spec_of(destination) -> Pipeline:
    sinks = [Append("rows", columns="a bigint", into=destination)]
    return Pipeline(name="orders", source=Topic("orders", value=Json("a bigint")), sinks=sinks)


def store():
    return ObjectStore.at(FILES.name, connections.connection_of(spec_of(FILES), FILES)).connected()


@pytest.mark.parametrize("login", ["role", "keys in the extra", "profile", "role from a profile", "web identity"])
def test_logins(cloud, define, login, tmp_path, monkeypatch, caplog):
    caplog.set_level(logging.NOTSET, "botocore")
    caplog.set_level(logging.DEBUG)
    (tmp_path / "token").write_text("an identity token")
    (tmp_path / "config").write_text(
        f"[profile base]\naws_access_key_id={KEY}\naws_secret_access_key={SECRET}\n"
        f"[profile writer]\nrole_arn={ROLE}\nsource_profile=base\nregion={REGION}\n"
    )
    monkeypatch.setenv("AWS_CONFIG_FILE", str(tmp_path / "config"))
    extra = {
        "role": {"assume_role_kwargs": {"ExternalId": "ours"}, "config_kwargs": {"retries": {"max_attempts": 1}}},
        "keys in the extra": {"aws_access_key_id": KEY, "aws_secret_access_key": SECRET},
        "profile": {"profile_name": "writer", "role_arn": None, "region_name": None},
        "role from a profile": {"profile_name": "base"},
        "web identity": {
            "assume_role_method": "assume_role_with_web_identity",
            "assume_role_with_web_identity_federation": "file",
            "assume_role_with_web_identity_token_file": str(tmp_path / "token"),
        },
    }[login]
    define(role=cloud.connection(**extra) | ({} if login == "role" else {"login": None, "password": None}))
    before = cloud.sessions
    store().put("login", login.encode())
    sent = pickle.dumps(connections.servers(spec_of(FILES)))
    (session,) = (session for key, session in cloud.sessions.items() if key not in before)
    assert (session.role_arn, session.external_id) == (ROLE, "ours" if login == "role" else None)
    assert cloud.filesystem().open_input_file("lake/files/login").read() == login.encode()
    assert session.secret_access_key.encode() in sent and SECRET.encode() not in sent
    assert not [each for each in (SECRET, session.secret_access_key, session.session_token) if each in caplog.text]


def test_an_old_session_is_replaced(cloud, define, monkeypatch):
    monkeypatch.setattr(aws, "REUSE_SECONDS", 1e-6)
    old = store()
    cloud.expire()
    store().put("renewed", b"")
    for request in (old.get, old.head):
        with pytest.raises(Exception, match="400") as caught:
            request("renewed")
        assert is_transient(caught.value)


@pytest.mark.parametrize(
    ("extra", "message"),
    [
        ({"profile_name": "missing"}, r"profile \(missing\) could not be found"),
        ({"external_id": "x"}, "'external_id'"),
        ({"session_kwargs": {"profile_name": "x"}}, "'session_kwargs'"),
        ({"role_arn": None, "assume_role_kwargs": {"ExternalId": "x"}}, "'assume_role_kwargs' .* without 'role_arn'"),
        ({"assume_role_method": "other"}, "assume_role_method"),
        ({"aws_access_key_id": "x"}, "only one of aws_access_key_id and"),
        ({"aws_access_key_id": "x", "aws_secret_access_key": SECRET}, "other keys in 'aws_access_key_id'"),
    ],
)
def test_invalid_settings_are_named(cloud, define, extra, message):
    define(role=cloud.connection(**extra))
    with pytest.raises(SettingsError, match=f"connection 'role'.*{message}") as caught:
        store()
    assert SECRET not in "".join(format_exception(caught.value))


@pytest.mark.parametrize(
    ("status", "code", "error"),
    [
        (403, "AccessDenied", SettingsError),
        (400, "Throttling", DestinationUnreachable),
        (503, "ServiceUnavailable", DestinationUnreachable),
    ],
)
def test_sts_errors(cloud, define, status, code, error):
    define(role=cloud.connection(config_kwargs={"retries": {"max_attempts": 0}}))
    cloud.sts_error = status, code
    with pytest.raises(error, match=code):
        store()
    cloud.sts_error = None
    store().put("recovered", b"")


@pytest.mark.parametrize("kind", ["files", "delta", "signed catalog", "vending catalog"])
def test_expiry_during_a_slice_is_retried(cloud, define, expire, postgres, monkeypatch, kind):
    name, cloud.vends = uuid4().hex, kind == "vending catalog"
    extra = {"rest.sigv4-enabled": False} if cloud.vends else {"aws_conn_id": "role"}
    define(catalog=cloud.catalog_connection(**extra))
    lake = {"files": Files, "delta": DeltaLake}.get(kind)
    spec = spec_of(lake(f"s3://lake/{name}", store="role") if lake else Iceberg(f"sales.{name}", catalog="catalog"))
    endpoints, finish = dict(connections.servers(spec).endpoints), Writer.finish
    with Sandbox(spec, postgres.ledger_url, deliver=True, endpoints=endpoints) as sandbox:
        sandbox.commit([{"a": 1}])
        with monkeypatch.context() as patch, pytest.raises(DestinationUnreachable, match="slice can be retried"):
            patch.setattr(Writer, "finish", lambda writer: expire() or finish(writer))
            sandbox.commit([{"a": 2}, {"a": 3}])
        endpoints.update(connections.servers(spec).endpoints)
        assert sandbox.commit() == 2
        # The reader of delta-rs holds the GIL, which moto needs in order to answer.
        assert lake is DeltaLake or sandbox.verify() == []
    if lake:
        rows = pq.read_table(
            f"lake/{name}", filesystem=cloud.filesystem(), partitioning=None, ignore_prefixes=["_r", "_d"]
        )
    else:
        rows = cloud.catalog().load_table(f"sales.{name}").scan().to_arrow()
    assert sorted(rows["a"].to_pylist()) == [1, 2, 3]


def test_catalog_login_errors(cloud, define, expire):
    table, owner = Iceberg("sales.missing", catalog="catalog"), Owner("orders", "rows", ())
    define(catalog=cloud.catalog_connection(aws_conn_id="role"))
    by = json.loads(connections.connection_of(spec_of(table), table))
    with table.open(owner, json.dumps(by)) as client:
        assert client.mark() is None
    regionless = {name: value for name, value in by.items() if name != "client.region"}
    with pytest.raises(SettingsError, match="and a region"), table.open(owner, json.dumps(regionless)):
        pass
    with pytest.raises(DestinationRefused), table.open(owner, json.dumps(by | {"client.secret-access-key": "wrong"})):
        pass
    expire()
    with pytest.raises(DestinationUnreachable), table.open(owner, json.dumps(by)):
        pass


@pytest.mark.parametrize("lake", [Files, DeltaLake])
def test_private_certificate_authority(cloud, define, postgres, tmp_path, lake):
    files = FileSelector(f"lake/{uuid4().hex}", recursive=True)
    spec = spec_of(lake(f"s3://{files.base_dir}", store="role"))
    folder = certificates(tmp_path / "tls")
    with cloud.serving((folder / "broker.pem", folder / "broker.key")) as url:
        define(role=cloud.connection(endpoint_url=url, verify=str(folder / "authority.pem")))
        with Sandbox(spec, postgres.ledger_url, deliver=True, endpoints=connections.servers(spec).endpoints) as sandbox:
            assert sandbox.commit([{"a": 1}]) == 1
        assert any(".parquet" in each.path for each in cloud.filesystem().get_file_info(files))
        (folder / "authority.pem").write_text("not a certificate")
        with pytest.raises(SettingsError, match="cannot read certificates from .*authority.pem, the 'verify'"):
            store()
