"""Locations and connections of Azure Storage and Google Cloud Storage. No test here opens a client."""

import json
import traceback

import pytest

from ratchet import DeltaLake, Files
from ratchet.destinations.connections import ConnectionFields
from ratchet.destinations.storage import azure, gcs
from ratchet.destinations.storage.store import ObjectStore
from ratchet.destinations.storage.warehouse import check_properties
from ratchet.errors import SettingsError, SpecError

AZURE, GCS = "abfss://lake@books.dfs.core.windows.net/orders", "gs://my_lake/orders"
HOST, KEY, SAS = "https://books.blob.core.windows.net", "canaryAA", "sv=2024-11-04&sig=canary%2B"
ACCOUNT_KEY = {"client_email": "a@example.com", "private_key": "canary", "private_key_id": "1"}
BY_KEY, BY_SAS = {"azure_storage_account_key": KEY}, {"azure_storage_sas_key": SAS}


def options(name, fields):
    module = azure if name.startswith("abfss") else gcs
    return ObjectStore.at(name, json.dumps(module.options_of(ConnectionFields("c", **{"host": "", **fields})))).options


def assert_no_secret(refusal):
    assert "canary" not in "".join(traceback.format_exception(refusal.value))


@pytest.mark.parametrize("kind", [Files, DeltaLake])
@pytest.mark.parametrize(
    ("name", "message"),
    [
        ("hdfs://namenode:8020/orders", "HDFS is not supported"),
        ("oss://lake/orders", "this store is not supported"),
        ("gcs://lake/orders", "write gs://lake/orders"),
        ("az://lake/orders", "must have the form abfss://container@account"),
        (AZURE.replace("abfss", "abfs"), f"write {AZURE}"),
        (AZURE.replace("dfs", "blob"), "not a valid container and account"),
        (AZURE.removesuffix("orders"), "whole container"),
        (f"{AZURE}./a", "must not end with a dot"),
        (f"{AZURE}?{SAS}", "must not contain credentials"),
        (f"{HOST}/lake/orders?{SAS}", "must not contain credentials"),
        (AZURE.replace("@", f":{KEY}@"), "must not contain credentials"),
    ],
)
def test_invalid_location(kind, name, message):
    with pytest.raises(SpecError, match=message) as refusal:
        kind(name, store="lakes")
    assert_no_secret(refusal)


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"login": "books", "password": KEY, "extra": {"tenant_id": "", "proxies": None}}, BY_KEY),
        ({"kind": "adls", "host": "books", "password": KEY}, BY_KEY),
        ({"host": "books.dfs.core.windows.net", "extra": {"extra__wasb__shared_access_key": KEY}}, BY_KEY),
        ({"extra": {"connection_string": f"accountname=books;AccountKey={KEY};"}}, BY_KEY),
        ({"extra": {"connection_string": f"BlobEndpoint={HOST}/;FileEndpoint=x;SharedAccessSignature={SAS}"}}, BY_SAS),
        ({"extra": {"sas_token": f"{HOST}/lake?{SAS}"}}, BY_SAS),
        ({"password": f"?{SAS}"}, BY_SAS),
        ({"extra": {"managed_identity_client_id": "me"}}, {"azure_client_id": "me"}),
    ],
)
def test_azure_logins(fields, expected):
    assert options(AZURE, fields).items() >= {"azure_storage_endpoint": HOST, **expected}.items()


def test_sovereign_cloud():
    endpoint = options(AZURE.replace("windows.net", "chinacloudapi.cn"), {"password": KEY})["azure_storage_endpoint"]
    assert endpoint == "https://books.blob.core.chinacloudapi.cn"


def test_google_keys(tmp_path):
    text = json.dumps(ACCOUNT_KEY)
    (tmp_path / "key.json").write_text(text)
    for key in {"keyfile_dict": ACCOUNT_KEY}, {"keyfile_dict": text}, {"key_path": str(tmp_path / "key.json")}:
        extra = {"project": "p", "num_retries": 5, "is_anonymous": False, **key}
        assert options(GCS, {"extra": extra})["google_service_account_key"] == text


@pytest.mark.parametrize(
    ("name", "fields", "message"),
    [
        (AZURE, {"kind": "aws"}, "needs wasb or adls"),
        (AZURE, {"extra": {"connection_verify": False}}, "'connection_verify'"),
        (AZURE, {"password": KEY, "extra": {"sas_token": SAS}}, "two logins, 'sas_token' and 'password'"),
        (AZURE, {"password": KEY, "extra": {"managed_identity_client_id": "me"}}, "two logins"),
        (AZURE, {"password": "canary~secret"}, "neither an account key nor"),
        (AZURE, {"extra": {"tenant_id": "t", "sas_token": SAS}}, "principal is incomplete"),
        (AZURE, {"extra": {"connection_string": "UseDevelopmentStorage=true"}}, "'UseDevelopmentStorage'"),
        (AZURE, {"extra": {"connection_string": "AccountName=books;canary=="}}, "malformed"),
        (AZURE, {"host": f"{HOST}?{SAS}"}, "contains credentials"),
        (AZURE, {"host": "other.blob.core.windows.net"}, "another storage account"),
        (AZURE, {"login": "other", "password": KEY}, "another storage account"),
        (AZURE, {"host": "http://127.0.0.1", "extra": {"sas_token": f"{HOST}?{SAS}"}}, "different endpoints"),
        (AZURE, {"port": 10000}, "its port is not used"),
        (GCS, {"extra": {"impersonation_chain": "b@example.com"}}, "'impersonation_chain'"),
        (GCS, {"extra": {"extra__google_cloud_platform__key_secret_name": "k"}}, "'key_secret_name'"),
        (GCS, {"extra": {"is_anonymous": True}}, "'is_anonymous'"),
        (GCS, {"extra": {"scope": "read_only"}}, "'scope'"),
        (GCS, {"extra": {"keyfile_dict": '{"canary'}}, "not a service account key"),
        (GCS, {"extra": {"key_path": json.dumps(ACCOUNT_KEY)}}, "cannot be read"),
        (GCS, {"password": KEY}, "password are not used"),
    ],
)
def test_refused_settings(name, fields, message):
    with pytest.raises(SettingsError, match=message) as refusal:
        options(name, fields)
    assert_no_secret(refusal)


@pytest.mark.parametrize(
    ("name", "extra", "variable"),
    [
        (AZURE, {"sas_token": SAS}, "AZURE_STORAGE_ACCOUNT_KEY"),
        (AZURE, {"managed_identity_client_id": "me"}, "AZURE_CLIENT_SECRET"),
        (GCS, {"keyfile_dict": ACCOUNT_KEY}, "GOOGLE_BEARER_TOKEN"),
    ],
)
def test_overriding_variables(monkeypatch, name, extra, variable):
    monkeypatch.setenv(variable, KEY)
    assert options(name, {})
    with pytest.raises(SettingsError, match=variable):
        options(name, {"extra": extra})


@pytest.mark.parametrize(
    ("properties", "message"),
    [
        ({"adls.auth.shared-key.account.key": KEY}, "'adls.auth.shared-key.account.key'"),
        ({"adls.token": KEY, "py-io-impl": "pyiceberg.io.pyarrow.PyArrowFileIO"}, "'adls.token'"),
        ({"adls.client-secret": KEY}, "'adls.client-id'"),
        ({"gcs.impersonate.service-account": "b"}, "'gcs.impersonate.service-account'"),
    ],
)
def test_refused_iceberg_properties(properties, message):
    with pytest.raises(SettingsError, match=message) as refusal:
        check_properties("c", properties)
    assert_no_secret(refusal)
