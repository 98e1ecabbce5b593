"""The records that the history script makes of Parquet files."""

import json
from datetime import UTC, date, datetime
from decimal import Decimal

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from deltalake import DeltaTable, write_deltalake

from examples.publish_history import encode, parquet_rows

AT, MILLIS = datetime(2026, 3, 2, 1, 30, tzinfo=UTC), 1772415000000


def write(path, **columns):
    path.parent.mkdir(parents=True, exist_ok=True)
    pq.write_table(pa.table({"at": [AT], **columns}), path)


def records(path, **units):
    encoded = encode(parquet_rows(str(path), "at", units), "at", units)
    return [(each.timestamp_ms, json.loads(each.value, parse_float=Decimal)) for each in encoded]


def column(path, name):
    return [row[name] for _, row in records(path)]


def test_columns_of_all_files(tmp_path):
    write(tmp_path / "a.parquet", id=[2**60 + 1], s=[{"x": 1}])
    write(tmp_path / "b.parquet", id=[0.5], s=[{"x": 1, "y": 2}], tip=[5])
    assert column(tmp_path, "tip") == [None, 5]
    assert column(tmp_path, "id") == [2**60 + 1, 0.5]
    assert column(tmp_path, "s") == [{"x": 1}, {"x": 1, "y": 2}]


def test_folder_names_keep_their_text(tmp_path):
    for folder in ("shop=007/year=2026", "shop=12/year=__HIVE_DEFAULT_PARTITION__", "shop=a%2Fb/year=2025"):
        write(tmp_path / folder / "a.parquet")
    assert column(tmp_path, "shop") == ["007", "12", "a/b"]
    assert column(tmp_path, "year") == [2026, None, 2025]


def test_maps_are_objects(tmp_path):
    kind = pa.map_(pa.string(), pa.string())
    write(
        tmp_path / "a.parquet", m=pa.array([[("a", "b")]], kind), nested=pa.array([[[("a", "b")], []]], pa.list_(kind))
    )
    assert column(tmp_path / "a.parquet", "m") == [{"a": "b"}] and column(tmp_path, "nested") == [[{"a": "b"}, {}]]


@pytest.mark.parametrize("folder", ["", "t", "t/shop=a"])
def test_delta_table_is_refused_and_its_export_is_not(tmp_path, folder):
    lake = tmp_path / "lake"
    write_deltalake(lake / "t", pa.table({"id": [1, 2], "at": [AT, AT], "shop": ["a", "a"]}), partition_by=["shop"])
    DeltaTable(lake / "t").delete("id = 2")
    with pytest.raises(ValueError, match="Delta Lake"):
        records(lake / folder)
    pq.write_table(DeltaTable(lake / "t").to_pyarrow_table(), tmp_path / "export.parquet")
    assert column(tmp_path / "export.parquet", "id") == [1]


@pytest.mark.parametrize(
    ("marker", "kind"),
    [("metadata/00001.metadata.json", "Iceberg"), (".hoodie/x", "Hudi"), ("_spark_metadata/0", "Spark stream")],
)
def test_other_table_formats_are_refused(tmp_path, marker, kind):
    write(tmp_path / "data/a.parquet")
    write(tmp_path / marker)
    for folder in (tmp_path, tmp_path / "data"):
        with pytest.raises(ValueError, match=kind):
            records(folder)


@pytest.mark.parametrize(
    ("value", "unit", "timestamp", "published"),
    [
        (MILLIS, "millis", MILLIS, MILLIS),
        (MILLIS / 1000 + 0.25, "seconds", MILLIS + 250, Decimal("1772415000.25")),
        (AT, "millis", MILLIS, MILLIS),
        (AT.replace(microsecond=1, tzinfo=None), "millis", MILLIS, MILLIS + Decimal("0.001")),
        (pa.scalar(MILLIS * 10**6 + 7, pa.timestamp("ns")), "nanos", MILLIS, MILLIS * 10**6 + 7),
        ("2026-03-01T20:30:00-05:00", None, MILLIS, "2026-03-01T20:30:00-05:00"),
        ("2026-03-02 01:30:00", "micros", MILLIS, MILLIS * 1000),
        (date(2026, 3, 2), None, MILLIS - 5_400_000, "2026-03-02"),
        (date(2026, 3, 2), "seconds", MILLIS - 5_400_000, MILLIS // 1000 - 5400),
    ],
)
def test_times(tmp_path, value, unit, timestamp, published):
    write(tmp_path / "a.parquet", at=[value])
    assert records(tmp_path, **{"at": unit} if unit else {}) == [(timestamp, {"at": published})]


def test_rows_are_ordered_by_time_across_files_and_zones(tmp_path):
    write(tmp_path / "a.parquet", at=["2026-03-01T23:00-05:00", "2026-03-02T01:00Z"], id=[3, 1], paid=[AT, None])
    write(tmp_path / "b.parquet", id=[2])
    assert [(row["id"], row["paid"]) for _, row in records(tmp_path, paid="millis")] == [
        (1, None),
        (2, None),
        (3, MILLIS),
    ]


@pytest.mark.parametrize(
    ("columns", "units", "message"),
    [
        ({"at": [MILLIS]}, {"at": "seconds"}, "before the year 10000"),
        ({"at": ["yesterday"]}, {}, "ISO 8601"),
        ({"at": [True]}, {"at": "seconds"}, "ISO 8601"),
        ({"x": [[{"y": float("inf")}]]}, {}, "NaN or an infinity"),
        ({"m": pa.array([[("a", 1), ("a", 2)]], pa.map_(pa.string(), pa.int8()))}, {}, "a key twice"),
        ({}, {"paid": "millis"}, "--unit names paid"),
    ],
)
def test_bad_input(tmp_path, columns, units, message):
    write(tmp_path / "a.parquet", **columns)
    with pytest.raises(ValueError, match=message):
        records(tmp_path, **units)
