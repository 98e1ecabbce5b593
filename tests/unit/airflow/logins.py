"""Airflow connections of each kind, and the login that ratchet derives from them."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from contextlib import suppress
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

from requests import Session

import ratchet
from ratchet.airflow import connections as reader
from ratchet.formats.registry.client import Registry
from ratchet.source.properties import client_settings

Fields = dict[str, Any]

_LOGIN = {"login": "ann", "password": "canary"}
_ANONYMOUS = {"login": None, "password": None}
PLAIN: dict[str, Fields] = {
    "postgres": {"host": "db", "schema": "ledger", **_LOGIN},
    "kafka": {"host": "broker", "port": 9092},
    "spark": {"host": "yarn"},
    "spark_connect": {"host": "sc://spark", "port": 443, **_LOGIN},
    "http": {"host": "http://127.0.0.1:1", **_LOGIN},
    "mysql": {"host": "db", "schema": "shop", **_LOGIN},
    "iceberg": {"host": "https://catalog", **_LOGIN},
    "aws": {**_LOGIN, "extra": {"region_name": "eu-west-1"}},
    "wasb": {"login": "ann", "password": "a2V5"},
    "google_cloud_platform": {},
}
"""A connection of each type, which the cases below modify."""


def _cases(kind: str, *extras: Fields, **fields: Any) -> list[tuple[str, Fields]]:
    return [(kind, {**fields, "extra": extra}) for extra in extras]


_OTHER_TOOLS = {"dbt_profile": "canary"}, {"secret_arn": "canary"}, {"vault_role": "canary"}
IGNORED = [
    *(
        case
        for kind in ("postgres", "kafka", "spark_connect", "http", "mysql", "iceberg")
        for case in _cases(kind, *_OTHER_TOOLS)
    ),
    *_cases("postgres", {"ssl": 0}, {"ssl": "off"}, {"username": "ann"}, {"role": "ann"}, {"password": "canary2"}),
    *_cases("postgres", {"ssl": True, "sslmode": "require"}, {"sslVerify": True, "sslmode": "verify-full"}),
    *_cases("postgres", {"auth_type": "password"}, {"sqlalchemy_query": {"sslmode": "prefer"}}, {"role_arn": "a"}),
    *_cases("kafka", {"auto.offset.rest": "x"}, {"isolation.level": "read_uncommitted"}),
    *_cases("kafka", {"enable.ssl.certificate.verification": False}, {"basic.auth.user.info": "ann:canary"}),
    *_cases("kafka", {"security.protocol": "SSL", "ssl.enabled.protocols": "TLSv1.1"}),
    *_cases("kafka", {"security.protocol": "SSL", "security_protocol": "SSL"}),
    *_cases("spark", {}, login="ann"),
    *_cases("spark", {}, password="canary"),
    *_cases("spark_connect", {"token": "canary2"}, {"ssl": True}, {"x-note": "canary\n"}, {"username": "ann"}),
    *_cases("http", {"basic.auth.credentials.source": "USER_INFO"}, {"auth_type": "basic"}, {"verify_ssl": True}),
    *_cases("http", {"Authorization": "canary"}, {"X-Api-Key": "canary"}, {"basic.auth.user.info": "ann:canary"}),
    *_cases("http", {"cert": ["/a.pem"]}, {"proxies": "canary"}, {"verify": "0"}, {"verify": "/a", "ca": "/b"}),
    *_cases("mysql", {"auth_plugin": "mysql_native_password"}, {"user": "ann"}, {"ssl": {"enable": True}}),
    *_cases("iceberg", {"rest.auth.type": "oauth2"}, {"credential": "ann:canary2"}, {"gcs.user-project": "a"}),
    *_cases("iceberg", {"aws_conn_id": "a", "s3.access-key-id": "canary"}, {"aws_conn_id": "a", "warehouse": "/a"}),
    *_cases("iceberg", {"adls.account-key": "canary", "adls.sas-token": "canary"}, {"warehouse": "hdfs://a/b"}),
    *_cases("iceberg", {"auth": {"type": "basic"}}, {"role_arn": "a", "warehouse": "file:///a"}),
    *_cases("iceberg", {"type": "sql"}, host="sqlite:///catalog.db"),
    *_cases("iceberg", {"type": "sql"}, host="postgresql://ann:canary2@db/catalog"),
]
"""Connections that work although a setting is ignored."""

REFUSED = [
    *_cases("postgres", {"role": "bob"}, {"username": "bob"}, {"dbname": "other"}, {"ssl": 1}, {"kerberos": True}),
    *_cases("postgres", {"ssl_mode": "verify-full", "sslmode": "require"}, {"ssl_ca": "/a"}, {"auth_type": "iam"}),
    *_cases("kafka", {"security_protocol": "SSL"}, {"securty.protocol": "sasl_ssl"}, {"password": "canary"}),
    *_cases("spark_connect", {"user_id": "bob"}),
    *_cases("spark_connect", {"useSSL": True}, {"access_token": "canary"}, {"x-api-key": "canary\n"}, **_ANONYMOUS),
    *_cases("http", {"auth_type": "digest"}, {"use_ssl": True}),
    *_cases("http", {"X-Api-Key": "canary"}, {"basic.auth.user.info": "a:canary"}, {"cert": ["/a"]}, **_ANONYMOUS),
    *_cases("mysql", {"iam": True}, {"ssl": {"ssl_ca": "/a"}}, {"ssl": {"mode": "VERIFY_CA"}}, {"tls": True}),
    *_cases("iceberg", {"role_arn": "a"}, {"aws_access_key_id": "canary"}, {"credential": "bob:canary"}),
]
"""Connections whose login was wrong or weaker without their first setting."""


def title(kind: str, fields: Fields) -> str:
    return f"{kind} {json.dumps(fields)}".replace('"', "'")


def resolve(kind: str, fields: Fields) -> set[str]:
    """Return facts about a login without contacting a server."""
    with patch.dict(os.environ, AIRFLOW_CONN_C=json.dumps({"conn_type": kind, **PLAIN[kind], **fields})):
        return {f"has {name} {value}" for name, value in _settings(kind)}


def _settings(kind: str) -> Iterator[tuple[str, object]]:
    if kind == "postgres":
        yield "url", reader.ledger_url("c")
    elif kind.startswith("spark"):
        yield "url", reader.spark_target("c").url
    elif kind == "kafka":
        yield from (item for item in client_settings(reader.kafka_properties("c")).items() if "ssl" not in item[0])
    elif kind == "http":
        yield from _registry_request(reader.endpoint("c"))
    else:
        destination = _destination(kind)
        with patch.object(type(destination), "open", lambda _self, _owner, by, _registries: json.loads(by)):
            settings = reader.opener(SimpleNamespace(kafka="c"))(destination, None)
        yield from settings.items()


def _destination(kind: str) -> Any:
    if kind == "mysql":
        return ratchet.SqlTable("a", database="c")
    if kind == "iceberg":
        return ratchet.Iceberg("a.b", catalog="c")
    bucket = {"aws": "s3://lake", "wasb": "abfss://lake@ann.dfs.core.windows.net"}.get(kind, "gs://lake")
    return ratchet.Files(f"{bucket}/a", store="c")


def _registry_request(endpoint: object) -> Iterator[tuple[str, object]]:
    with patch.object(Session, "send", side_effect=NotImplementedError) as send, suppress(NotImplementedError):
        Registry("c", endpoint).schema(1)
    yield "authorization", send.call_args.args[0].headers.get("Authorization")
    yield "verification", bool(send.call_args.kwargs["verify"])
