"""Validation of Iceberg table declarations and catalog connections."""

from __future__ import annotations

import json

import pytest

from ratchet import Append, Iceberg
from ratchet.destinations.iceberg.catalog import properties_of
from ratchet.errors import DestinationUnreachable, SettingsError, SpecError
from ratchet.spec.columns import Column
from ratchet.spec.types import BIGINT


@pytest.mark.parametrize(
    ("columns", "given", "error"),
    [
        ("a bigint", {"name": "orders"}, "is not a qualified table name. Include the namespace, as in sales.orders"),
        ("a bigint", {"name": "sales..orders"}, "is not a qualified table name"),
        ("a bigint", {"catalog": ""}, "the catalog's Airflow connection ID is required"),
        ("a bigint", {"partition_by": "b"}, "partition_by 'b' is not one of columns: a"),
        (
            "a bigint",
            {"partition_by": "week(a)"},
            r"'week\(a\)' is not a valid partition expression. Use a column name",
        ),
        ("a bigint", {"partition_by": "bucket(a)"}, r"'bucket\(a\)' is not a valid partition expression"),
        ("a bigint", {"partition_by": "bucket(0, a)"}, "is not a valid partition expression"),
        ("a bigint", {"partition_by": "day(a)"}, "does not support the day transform for type bigint"),
        ("a double", {"partition_by": "a"}, "does not support the identity transform for type double"),
        ("a timestamp", {"partition_by": ("day(a)", "hour(a)")}, "partition_by names a column twice"),
        ("a timestamp, a_day int", {"partition_by": "day(a)"}, "the day partition field a_day, which conflicts with"),
    ],
)
def test_invalid_table_declaration_is_refused(columns, given, error):
    with pytest.raises(SpecError, match=error):
        Append("rows", columns=columns, to=Iceberg(**{"name": "sales.orders", "catalog": "lakehouse", **given}))


@pytest.mark.parametrize(
    ("names", "error"),
    [("_FILE", "column name _FILE is reserved by Iceberg readers"), ("Aa", "A and a differ only in case")],
)
def test_ambiguous_column_names_are_refused(names, error):
    fields = [Column(name, BIGINT) for name in ([names] if names.startswith("_") else names)]
    assert error in (Iceberg("sales.orders", catalog="lakehouse").misfit(fields, ()) or "")


@pytest.mark.parametrize(
    ("given", "error"),
    [
        (("https://host/", "me", None, {}), "only one of login and password is set. A REST catalog needs both"),
        (("https://host/", None, None, {"type": "glue"}), "catalogs of type rest and sql are supported"),
        (("https://host/", None, None, {"py-catalog-impl": "x.Y"}), "catalogs of type rest and sql are supported"),
        (("", None, None, {"warehouse": "s3://x"}), "no catalog address is set"),
        (("https://host/", None, None, {"s3.region": {}}), "'s3.region' in its extra must be a string"),
    ],
)
def test_invalid_connection_error_hides_values(given, error):
    with pytest.raises(SettingsError, match=f"connection 'lakehouse': .*{error}"):
        properties_of("connection 'lakehouse'", *given)


def test_connection_matches_the_airflow_provider():
    said = properties_of("x", "https://host/v1/", "me", "secret", {"warehouse": "w", "rest.sigv4-enabled": True})
    assert json.loads(said) == {
        "type": "rest",
        "uri": "https://host/v1",
        "credential": "me:secret",
        "warehouse": "w",
        "rest.sigv4-enabled": "true",
    }
    within = {"auth": {"type": "noop"}, "ssl": {"cabundle": "/etc/ca.pem"}}
    assert json.loads(properties_of("x", "https://host", None, None, within)) == {
        "type": "rest",
        "uri": "https://host",
        **within,
    }
    database = {"type": "sql", "uri": "postgresql://u:p@h/d", "warehouse": "file:///w"}
    assert json.loads(properties_of("x", "", None, None, database)) == database


@pytest.mark.slow(except_first=True)
@pytest.mark.parametrize(
    ("properties", "error", "said"),
    [
        ({"type": "sql", "uri": "canary"}, SettingsError, "the catalog's uri is invalid"),
        ({"type": "sql", "uri": "postgresql://me:canary@127.0.0.1:1/x"}, DestinationUnreachable, "Committed rows"),
        ({"type": "rest", "uri": "http://127.0.0.1:1", "credential": "me:canary"}, DestinationUnreachable, "Committed"),
    ],
)
def test_catalog_error_hides_secrets(in_postgresql, properties, error, said):
    in_postgresql.properties = properties
    with pytest.raises(error, match=f"lakehouse:sales.orders: .*{said}") as caught:
        in_postgresql.run("a")
    assert "canary" not in str(caught.value)
