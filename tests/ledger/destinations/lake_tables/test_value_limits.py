"""Files and lake tables hold the rows that pass their checks, and refuse or hide those that fail."""

import json
import math
from decimal import Decimal
from functools import partial

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.dataset as ds
import pyarrow.parquet as pq
import pytest
from deltalake import DeltaTable, QueryBuilder
from pyiceberg.expressions import EqualTo, LessThan

from ratchet import Csv, DeltaLake, Files, Iceberg, Json
from ratchet.destinations.delta_lake.constraints import constraint_rules
from ratchet.destinations.output_values import OutputValues
from ratchet.errors import DestinationUnreachable
from ratchet.formats.port import Use
from ratchet.spec.columns import parse_columns
from ratchet.values.arrow import arrow_schema
from tests.ledger.destinations.icebergs import IcebergOf, on_postgresql
from tests.ledger.destinations.lakes import Where
from tests.ledger.destinations.row_checks import DAY, EDGES, EVERY_TYPE, LAST_DAY, Candidates, random_rows

only_in_all = partial(pytest.param, marks=pytest.mark.all)
NULL_NAME = "__HIVE_DEFAULT_PARTITION__"


@pytest.fixture
def candidates(bare) -> Candidates:
    return Candidates(bare, EVERY_TYPE, [*EDGES, {"t": "x\n" * 600_000}, *random_rows(40)])


@pytest.fixture
def catalog(bare, log, elsewhere, tmp_path) -> IcebergOf:
    return IcebergOf(bare, on_postgresql(elsewhere.url, tmp_path), log)


def read(to: Files | DeltaLake) -> pa.Table:
    if isinstance(to, DeltaLake):
        return DeltaTable(to.name).to_pyarrow_table().sort_by("_offset")
    return ds.dataset(f"{to.name}/data", format=to.format, partitioning="hive").to_table().sort_by("_offset")


@pytest.mark.slow
@pytest.mark.parametrize("form", [only_in_all("parquet"), "csv", only_in_all("json")])
def test_files_hold_exactly_the_rows_that_pass(candidates, tmp_path, form):
    to = Files(str(tmp_path), format=form)
    rejected = candidates.rejected(to)
    assert candidates.refused(to, rejected) == rejected != set()
    candidates.deliver(to, candidates.others(rejected))
    (path,) = tmp_path.glob("data/*/*/*")
    if form == "parquet":
        table = read(to)
    else:
        columns = f'{EVERY_TYPE}, position bigint from "_offset"'
        reader = Csv(columns, rows="lines", header=True) if form == "csv" else Json(columns)
        values = [path.read_bytes()] if form == "csv" else path.read_bytes().splitlines()
        table = pa.table(reader.decoder(Use()).decode(pa.array(values, pa.binary())).columns).sort_by("position")
    candidates.assert_read_back(table, candidates.others(rejected))


def test_delta_lake_holds_exactly_the_rows_that_pass(candidates, tmp_path):
    to = DeltaLake(str(tmp_path))
    rejected = candidates.rejected(to)
    candidates.deliver(to, candidates.others(rejected))
    candidates.assert_read_back(read(to), candidates.others(rejected))
    invalid = {offset for offset in rejected if "ts" not in EDGES[offset]}
    assert candidates.refused(to, invalid) == invalid != set()


@pytest.mark.all
def test_rejected_timestamp_would_break_filters(bare, tmp_path):
    end, to = (LAST_DAY + 1) * DAY, DeltaLake(str(tmp_path))
    rows = Candidates(bare, "ts timestamp, d double", [{"ts": 0, "d": 1}, {"ts": end - 1, "d": math.inf}, {"ts": end}])
    assert rows.rejected(to) == {2}
    for offsets in ([0, 1], [0, 2]):
        rows.deliver(to, offsets)
        assert DeltaTable(to.name).to_pyarrow_dataset().count_rows(pc.field("ts") == rows.rows["ts"][0]) == 1
    query = QueryBuilder().register("t", DeltaTable(to.name))
    assert query.execute("select d from t where d >= 1").read_all().num_rows == 3


@pytest.mark.all
def test_iceberg_holds_exactly_the_rows_that_pass(candidates, catalog):
    to, by = catalog.to, json.dumps(catalog.properties)
    rejected = candidates.rejected(to, by)
    assert candidates.refused(to, rejected, by) == rejected != set()
    candidates.deliver(to, candidates.others(rejected), by)
    candidates.assert_read_back(catalog.table().sort_by("_offset"), candidates.others(rejected))


@pytest.mark.slow
@pytest.mark.all(except_first=True)
@pytest.mark.parametrize("kind", [Files, only_in_all(partial(Files, format="csv")), DeltaLake])
def test_partition_values_are_checked_to_the_byte(bare, tmp_path, kind):
    bad, good = ["", NULL_NAME, "x" * 254, "é" * 42 + "xx"], [None, "x" * 253, "é" * 42 + "x", "..", "a/b=%20", " "]
    rows = Candidates(bare, "p string, a int", [{"p": text, "a": 1} for text in bad + good])
    to = kind(str(tmp_path), partition_by="p")
    assert rows.rejected(to) == rows.refused(to, range(4)) == {0, 1, 2, 3}
    rows.deliver(to, rows.others({0, 1, 2, 3}))
    assert read(to)["p"].to_pylist() == good


@pytest.mark.all
@pytest.mark.parametrize(("kind", "margin"), [(Files, 16), (DeltaLake, 0)])
def test_the_whole_path_is_limited(bare, tmp_path, kind, margin):
    while len(str(tmp_path)) < 3800:
        tmp_path /= "d" * 100
    rows = Candidates(bare, "p string, a int", [{"p": "x" * length} for length in range(1, 254)])
    to = kind(str(tmp_path), partition_by="p")
    first = min(rows.rejected(to))
    assert rows.refused(to, [first - 1, first + margin]) == {first + margin}


@pytest.mark.all
def test_object_key_limit_is_1024_bytes(bare, bucket):
    where, names = Where.within(bucket), ("p", "q", "r", "s")
    values = [dict.fromkeys(names, "x" * 240) | {"s": "x" * length} for length in range(200, 240)]
    rows = Candidates(bare, "p string, q string, r string, s string, a int", values)
    to = where.declared(partition_by=names)
    rejected = rows.rejected(to, where.by)
    rows.deliver(to, [min(rejected) - 1], where.by)
    assert [len(uri.split("/", 3)[3]) for uri in where.delta().file_uris()] == [1024]
    assert rows.rejected(where.declared(), where.by) == rejected


@pytest.mark.all
@pytest.mark.parametrize(("mapping", "expected"), [("none", {0, 1, 2}), ("name", {0, 1})])
def test_existing_delta_table_defines_the_checks(bare, tmp_path, mapping, expected):
    values = [{"p": "x"}, {"p": "", "a": 1}, {"p": "x" * 300, "a": 1}, {"p": "x", "q": "", "a": 1}]
    rows, to = Candidates(bare, "p string, q string, a int", values), DeltaLake(str(tmp_path), partition_by="q")
    fields = [field.with_nullable(field.name != "a") for field in rows.rows.schema]
    schema = pa.schema([*fields, ("_source", pa.int16()), ("_txid", pa.int64())])
    DeltaTable.create(to.name, schema, partition_by="p", configuration={"delta.columnMapping.mode": mapping})
    assert rows.rejected(to) == rows.refused(to, range(4)) == expected
    (tmp_path / "_delta_log" / f"{0:020}.json").write_text("damaged")
    with pytest.raises(DestinationUnreachable):
        to.read_limits(rows.owner, "")


@pytest.mark.all
def test_parquet_nesting_up_to_the_depth_limit(bare, tmp_path):
    columns = "nested string, unfit string, s struct<j: json, n: int not null, at: timestamp(millis)>"
    documents = ["[" * 498 + "]" * 498, json.dumps("[" * 2000), "[" * 499 + "]" * 499]
    rows = Candidates(bare, columns, [{"nested": "a", "unfit": "b", "s": {"j": j, "at": 1}} for j in documents])
    to = Files(str(tmp_path))
    assert rows.rejected(to) == rows.refused(to, range(3)) == {2}
    rows.assert_read_back(read(to), [0, 1])


@pytest.mark.all
@pytest.mark.parametrize(
    ("kind", "width", "lowest"),
    [("int", 10, 8 - 2**31), ("bigint", 10, 8 - 2**63), ("decimal(2,0)", 70, Decimal(-70))],
)
def test_truncate_overflow_is_rejected(bare, catalog, kind, width, lowest):
    rows, by = Candidates(bare, f"a {kind}", [{"a": lowest}, {"a": lowest - 1}]), json.dumps(catalog.properties)
    to = Iceberg(catalog.name, catalog="lakehouse", partition_by=f"truncate({width}, a)")
    assert rows.rejected(to, by) == {1}
    assert rows.refused(to, [0, 1], by) <= {1}
    assert catalog.loaded().scan(LessThan("a", 0)).to_arrow()["a"].to_pylist() == [lowest]


@pytest.mark.all
def test_iceberg_finds_strings_without_bounds(bare, catalog):
    texts, by = ["\ud7ff" * 20, "a", "z" * 5000], json.dumps(catalog.properties)
    rows = Candidates(bare, "t string", [{"t": text} for text in texts])
    rows.deliver(catalog.to, [0], by)
    catalog.loaded().transaction().set_properties({"write.parquet.row-group-limit": "1"}).commit_transaction()
    rows.deliver(catalog.to, [1, 2], by)
    assert max(pq.ParquetFile(path).num_row_groups for path in catalog.files()) == 2
    assert [len(catalog.loaded().scan(EqualTo("t", text)).to_arrow()) for text in texts] == [1, 1, 1]


def test_a_date_in_an_array_is_traced_to_its_row():
    days = pa.array([[LAST_DAY + 1], None, [], [None, LAST_DAY + 1], [LAST_DAY]], pa.list_(pa.date32()))
    violations = OutputValues(format="json").violations(pa.table({"a": days[1:]}), parse_columns("a array<date>"))
    assert list(violations) == [(2, "column a has a date outside the years 1 to 9999")]


@pytest.mark.slow
@pytest.mark.all(except_first=True)
@pytest.mark.parametrize(
    "constraints",
    [
        {"positive": "n > 0"},
        {"named": "`Name` <> '' or `Name` is null", "ratio": "10 / (n + 1) < 5 or n is null"},
        only_in_all({"exact": "m > 0", "recent": "day > '2020-01-01'"}),
    ],
    ids=["null", "two", "decimal"],
)
def test_checks_match_delta_constraints(bare, tmp_path, constraints):
    amounts = [Decimal(0), Decimal("1.000000000000000002")]
    rows = [
        {"n": n, "Name": name, "m": amounts[at % 2], "day": 18_000 + 100 * at}
        for at, (n, name) in enumerate([(2, "a"), (-1, "b"), (None, "c"), (3, ""), (0, None), (9, None)])
    ]
    candidates, to = Candidates(bare, "n int, Name string, m decimal(38,18), day date", rows), DeltaLake(str(tmp_path))
    candidates.deliver(to, [5])
    DeltaTable(to.name).delete()
    DeltaTable(to.name).alter.add_constraint({**constraints, "not_the_sinks": "_offset < 100"})
    assert set() != candidates.rejected(to) == candidates.refused(to, range(len(rows))) != set(range(len(rows)))


def test_clock_constraint_is_left_to_the_table():
    columns = parse_columns("t timestamp, current_stock int")
    expressions = {"recent": "t > current_timestamp() - interval '1 day'", "stocked": "current_stock > 0"}
    properties = {f"delta.constraints.{name}": expression for name, expression in expressions.items()}
    (rule,) = constraint_rules(properties, columns, arrow_schema(columns))
    assert [constraint.name for constraint in rule.constraints] == ["stocked"]
