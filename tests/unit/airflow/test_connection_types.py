"""A custom destination can bring its own connection type, for both Airflow tasks and commands."""

import json
from contextlib import nullcontext
from typing import ClassVar, Literal

import pytest
from airflow.sdk import Connection
from airflow.sdk.exceptions import AirflowNotFoundException

from ratchet import Append, Json, Pipeline, Topic
from ratchet.airflow import connections
from ratchet.commands import context
from ratchet.destinations.connections import ConnectionFields, ConnectionType
from ratchet.destinations.port import NONE, Destination, Owner
from ratchet.errors import SettingsError

MYSQL = ConnectionType(name="mysql", airflow_example="--conn-extra '{}'", json_example='{"url": "DB_HOST"}')
LOGIN = {"login": "ann", "password": "secret"}


class Custom(Destination, frozen=True):
    """Uses its name as the connection type, and yields the resolved connection in place of a client."""

    can_revise: ClassVar[bool] = True
    kind: Literal["custom"] = "custom"

    @property
    def reached_by(self):
        return self.name

    @property
    def connection(self):
        return "shop"

    @property
    def address(self):
        return f"shop:{self.name}"

    def misfit(self, fields, key):
        return None

    def open(self, owner, by, registries=NONE):
        return nullcontext(by)


class MySql(Custom, frozen=True):
    def resolve_connection(self, connections):
        fields = connections.get(self.connection, MYSQL)
        return json.dumps([fields.host, fields.port, fields.schema, fields.login, fields.password, fields.extra])


def resolve(module, destination):
    sink = Append("orders", columns="id bigint", to=destination)
    spec = Pipeline(name="orders", source=Topic("orders", value=Json("id bigint")), sinks=[sink])
    with module.opener(spec)(destination, Owner.of(spec, sink)) as by:
        return by


def set_airflow(monkeypatch, **fields):
    def get(connection):
        if connection != "shop" or not fields:
            raise AirflowNotFoundException(connection)
        return Connection(conn_id=connection, **fields)

    monkeypatch.setattr(Connection, "get", get)


def set_environment(monkeypatch, **entries):
    variables = {"RATCHET_KAFKA": '{"bootstrap.servers": "own:9092"}', "RATCHET_CONNECTIONS": json.dumps(entries)}
    monkeypatch.setattr(context, "variables", lambda: variables)


def test_a_task_resolves_a_new_type(monkeypatch):
    set_airflow(monkeypatch, conn_type="mysql", host="db", port=3307, schema="sales", extra='{"ssl": true}', **LOGIN)
    assert json.loads(resolve(connections, MySql("mysql"))) == ["db", 3307, "sales", "ann", "secret", {"ssl": True}]


def test_a_command_resolves_a_new_type(monkeypatch):
    set_environment(monkeypatch, shop={"url": "db", "extra": {"ssl": True}, **LOGIN})
    assert json.loads(resolve(context, MySql("mysql"))) == ["db", None, None, "ann", "secret", {"ssl": True}]


def test_errors_show_how_to_create_the_connection(monkeypatch):
    command = "airflow connections add shop --conn-type mysql --conn-extra '{}'$"
    set_airflow(monkeypatch)
    with pytest.raises(SettingsError, match=f"no Airflow connection 'shop'.*{command}"):
        resolve(connections, MySql("mysql"))
    set_airflow(monkeypatch, conn_type="http")
    with pytest.raises(SettingsError, match=f"of type 'http'; the destination needs mysql: {command}"):
        resolve(connections, MySql("mysql"))
    set_environment(monkeypatch)
    with pytest.raises(SettingsError, match="'shop' is not in RATCHET_CONNECTIONS.*DB_HOST"):
        resolve(context, MySql("mysql"))


def test_a_new_type_requires_the_hook():
    with pytest.raises(SettingsError, match=r"type 'mysql'. Implement resolve_connection\(\) in Custom"):
        resolve(connections, Custom("mysql"))


def test_built_in_types_need_no_hook(monkeypatch):
    assert resolve(connections, Custom("path")) == ""
    for name, url, fields in [
        ("postgres", "postgresql://db/sales", {"host": "db", "schema": "sales"}),
        ("kafka", "other:9092", {"host": "other", "port": 9092}),
        ("aws", "https://store", {"extra": '{"endpoint_url": "https://store"}'}),
        ("iceberg", "https://catalog", {"host": "https://catalog"}),
    ]:
        set_airflow(monkeypatch, conn_type=name, **fields)
        set_environment(monkeypatch, shop={"url": url})
        by = resolve(connections, Custom(name))
        assert url in by
        assert by == resolve(context, Custom(name))


def test_the_repr_of_a_connection_has_no_secret():
    assert "secret" not in repr(ConnectionFields("shop", "ann:secret@db", extra={"token": "secret"}, **LOGIN))
