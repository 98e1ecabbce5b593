"""Virtual addressing with a custom endpoint reaches the declared bucket."""

import json
import os
from dataclasses import replace
from datetime import timedelta

import obstore
import pytest

from ratchet.destinations.storage.s3 import options_of
from ratchet.destinations.storage.store import ObjectStore
from ratchet.errors import SettingsError
from tests.ledger.staging import appended
from tests.s3proxy import LOGIN, PASSWORD


def virtual(endpoint: str) -> dict[str, str]:
    return options_of("store", endpoint, LOGIN, PASSWORD, {"config_kwargs": {"s3": {"addressing_style": "virtual"}}})


@pytest.mark.parametrize(
    ("endpoint", "expected"),
    [
        ("http://localhost:9000", "http://bucket.localhost:9000"),
        ("http://bucket.localhost:9000", "http://bucket.localhost:9000"),
        ("http://localhost:9000/bucket", "http://localhost:9000/bucket"),
        ("http://orders-1.s3-accesspoint.localhost", "http://orders-1.s3-accesspoint.localhost"),
        ("http://127.0.0.1:9000", "http://127.0.0.1:9000/bucket"),
    ],
)
def test_an_object_url_names_the_bucket_once(monkeypatch, endpoint, expected):
    monkeypatch.setattr(os, "environ", {})
    store = ObjectStore.at("s3://bucket/lake/orders", json.dumps(virtual(endpoint)))
    monkeypatch.undo()
    # Signing builds the client's URL without resolving or contacting the host.
    url = obstore.sign(store.connected(), "PUT", "file", timedelta(minutes=1))
    assert url.partition("?")[0] == f"{expected}/lake/orders/file"


@pytest.mark.all
def test_ip_endpoint_uses_the_declared_bucket(in_store, bucket):
    replace(in_store, where=replace(in_store.where, options=virtual(bucket.endpoint))).run("a")
    assert in_store.rows() == appended(in_store.ledger) != []


def test_bucket_endpoint_is_used_unchanged(monkeypatch):
    options = options_of("store", "http://data.localhost", LOGIN, PASSWORD, {"bucket_endpoint": True})
    monkeypatch.setattr(os, "environ", {})
    store = ObjectStore.at("s3://bucket/orders", json.dumps(options))
    monkeypatch.undo()
    url = obstore.sign(store.connected(), "PUT", "file", timedelta(minutes=1))
    assert url.partition("?")[0] == "http://data.localhost/orders/file"
    with pytest.raises(SettingsError, match="needs an endpoint"):
        options_of("store", None, LOGIN, PASSWORD, {"bucket_endpoint": True})
