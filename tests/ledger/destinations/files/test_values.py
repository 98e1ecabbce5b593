"""The values and layouts that a Files destination accepts and refuses."""

from __future__ import annotations

import csv
import json
import math
import random
from datetime import date
from decimal import Decimal

import pandas as pd
import psycopg
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from psycopg import sql

from ratchet import Append, Csv, DeltaLake, Files, Json
from ratchet.destinations.port import Mark
from ratchet.destinations.storage import writers as file_writers
from ratchet.errors import DestinationRefused, SpecError
from ratchet.formats.port import Use
from ratchet.operate.delivery.destinations import How, attach, detach
from ratchet.operate.migrate import migrate
from ratchet.sinks.types import SENT
from ratchet.spec.columns import parse_columns
from tests.ledger.destinations import sql_reference
from tests.ledger.destinations.lakes import Where
from tests.ledger.destinations.trees import FilesOf
from tests.ledger.destinations.typed import COLUMNS, cells, commit_rows
from tests.ledger.staging import appended

ROWS = 200
DOCUMENTS = "j", "aj", "m", "st"


@pytest.fixture
def files(bare, log, tmp_path) -> FilesOf:
    made = FilesOf(bare, Where(str(tmp_path / "files" / "rows")), log)
    migrate(bare.url, [made.spec])
    return made


def typed(files: FilesOf, form: str, *, infinite: bool) -> tuple[pa.Table, bytes]:
    """Rows of every type, as they were given, and the one file that has them."""
    files.log.beginning, files.log.stable = {0: 0}, {0: ROWS}
    to = Files(str(files.path.parent / "typed"), format=form)
    spec = files.spec.model_copy(update={"name": "typed", "max_records": ROWS, "slice_records": ROWS})
    spec = spec.model_copy(update={"sinks": [Append("typed_rows", columns=COLUMNS, to=to)]})
    migrate(files.ledger.url, [spec])
    with psycopg.connect(files.ledger.url) as conn:
        # What a session shows of a value is no part of it.
        for said in ("extra_float_digits = -10", "timezone = 'Pacific/Auckland'", "bytea_output = 'escape'"):
            conn.execute(f"alter database {conn.info.dbname} set {said}")  # pyright: ignore[reportArgumentType]
    files.ledger.engine.dispose()
    dice = random.Random(11)
    made = [cells(dice) for _ in range(ROWS)]
    if infinite:
        made[0] |= {"f": math.nan, "d": -math.inf}
        made[1] |= {"f": math.inf, "d": math.nan}
    given = commit_rows(files.ledger, spec, files.log, made, files.opens)
    (path,) = (files.path.parent / "typed").glob(f"data/ratchet_version=1/*/*.{form}")
    return given, path.read_bytes()


def check(found: pa.Table, given: pa.Table) -> None:
    assert found.num_rows == ROWS
    for name in given.schema.names:
        if name not in DOCUMENTS and not name.startswith("_"):
            assert found.schema.field(name).type == given.schema.field(name).type, name
            # -0.0 is told from 0.0, and NaN is like NaN.
            assert list(map(repr, found[name].to_pylist())) == list(map(repr, given[name].to_pylist())), name
    assert found["st"].to_pylist() == given["st"].to_pylist()
    documents = {'{"a": 1, "ab": [1.50, null, "é"]}', "[]", '"null"', "100", "false", None}
    assert set(found["j"].to_pylist()) == documents


@pytest.mark.invariant("I1")
def test_parquet_has_values_of_every_type(files):
    given, held = typed(files, "parquet", infinite=True)
    check(pq.read_table(pa.BufferReader(held)).sort_by("_offset"), given)


@pytest.mark.slow(except_first=True)
@pytest.mark.invariant("I1")
@pytest.mark.parametrize("form", ["csv", "json"])
def test_text_formats_round_trip(files, form):
    given, held = typed(files, form, infinite=False)
    columns = f'{COLUMNS}, place bigint from "_offset"'
    if form == "csv":
        (header, _) = held.split(b"\n", 1)
        assert next(csv.reader([header.decode()])) == [
            *given.schema.names[:-3],
            "_source",
            *given.schema.names[-3:],
            "_txid",
        ]
        declared, values = Csv(columns, rows="lines", header=True), [held]
    else:
        declared, values = Json(columns), held.splitlines()
        assert all(json.loads(line)["_txid"] == 1 for line in values)
    decoded = declared.decoder(Use()).decode(pa.array(values, pa.binary()))
    assert set(decoded.errors.to_pylist()) == {None}
    check(pa.Table.from_batches([decoded.columns]), given)
    fields = (*parse_columns(COLUMNS), *SENT)
    line = sql_reference.csv_of(fields) if form == "csv" else sql_reference.json_of(fields)
    with psycopg.connect(files.ledger.url, options="-c extra_float_digits=1") as conn:
        lines = conn.execute(
            sql.SQL("select {} from (select *, 1 as _source from typed_rows) stored order by _offset").format(line)
        )
        expected = "".join(f"{line}\n" for (line,) in lines).encode()
    assert (held.partition(b"\n")[2] if form == "csv" else held) == expected


@pytest.mark.slow
@pytest.mark.parametrize("form", ["csv", "json"])
def test_text_formats_refuse_unsupported_values(files, form):
    with pytest.raises(
        DestinationRefused, match=f"column . contains a value that {form.upper()} cannot represent .NaN, .*Parquet"
    ):
        typed(files, form, infinite=True)
    assert not list((files.path.parent / "typed").glob("data/*"))


@pytest.mark.slow(except_first=True)
@pytest.mark.invariant("I1")
@pytest.mark.parametrize("form", ["parquet", "csv", "json"])
def test_partition_columns_are_left_out_of_files(bare, log, tmp_path, form, monkeypatch):
    # Fewer files are open than there are directories, and little is held.
    monkeypatch.setattr(file_writers, "_MAX_OPEN_FILES", 2)
    monkeypatch.setattr(file_writers, "_BUFFER_BYTES", 0)
    more = {"format": form, "partition_by": ("b", "d", "t")}
    files = FilesOf(bare, Where(str(tmp_path / "rows")), log, "a int, b string, d date, t boolean", more)
    migrate(bare.url, [files.spec])
    texts, days = ["a/b", "a=b", "100%", "é\n", "..", "\ufeff", None], [date(1, 1, 1), date(9999, 12, 31), None]

    def of(at):
        o = at["_offset"]
        return {"a": o, "b": texts[o % 7], "d": days[o % 3], "t": o % 2 == 0}

    files.run("a", of=of)
    assert any("/b=100%25/d=" in path for path in files.seen())
    assert any("/b=__HIVE_DEFAULT_PARTITION__/d=" in path for path in files.seen())
    assert sum(written.rows for written in files.record(1).files) == len(appended(bare))
    if form != "parquet":
        # Another reader takes each text for what it looks like.
        return
    assert files.rows() == appended(bare)
    found = files.table().select(["_offset", "a", "b", "d", "t"]).to_pylist()
    assert all(row["a"] == row["_offset"] for row in found)
    held = [(row["b"], row["d"], row["t"]) for row in found]
    expected = [of(row) for row in found]
    assert held == [(row["b"], row["d"] and str(row["d"]), str(row["t"]).lower()) for row in expected]
    first = pq.ParquetFile(files.data / files.seen()[0]).read()
    assert first.column_names == ["a", "_source", "_partition", "_offset", "_n", "_txid"]


@pytest.mark.slow
@pytest.mark.parametrize(("text", "said"), [("", "an empty string"), ("x" * 300, "a string of 300 characters")])
@pytest.mark.parametrize("form", ["parquet", "csv"])
def test_invalid_partition_value_is_refused(bare, log, tmp_path, text, said, form):
    files = FilesOf(bare, Where(str(tmp_path / "rows")), log, "a int, b string", {"partition_by": "b", "format": form})
    migrate(bare.url, [files.spec])
    with pytest.raises(DestinationRefused, match=f"partition column b contains {said}"):
        files.run("a", of=lambda at: {"a": 1, "b": text})
    assert files.seen() == files.hidden("incoming") == [] and files.mark().step == 0


@pytest.mark.slow
@pytest.mark.invariant("I1")
def test_large_commit_arrives_in_few_files(bare, log, tmp_path):
    files = FilesOf(bare, Where(str(tmp_path / "rows")), log, "a bigint, b string")
    migrate(bare.url, [files.spec])
    files.run("a", of=lambda at: {"a": 1, "b": f"{at['_offset']}" * 60_000})
    assert files.rows() == appended(bare) != [] and len(files.seen()) == 1
    assert all(row["b"] == f"{row['_offset']}" * 60_000 for row in files.table().to_pylist())


@pytest.mark.slow
@pytest.mark.invariant("I1")
def test_other_readers_can_parse_the_csv(bare, log, tmp_path):
    files = FilesOf(bare, Where(str(tmp_path / "rows")), log, "b string, n decimal(38,18)", {"format": "csv"})
    migrate(bare.url, [files.spec])
    texts, least = ["\ufeffabc", "\\.", 'a"b', "a,b", "a\r\nb", "\n", "\\N", " ", "0", "", None], Decimal("1e-18")
    files.run("a", of=lambda at: {"b": texts[at["_offset"] % 11], "n": least})
    found = pd.concat(pd.read_csv(files.data / path, dtype=str, keep_default_na=False) for path in files.seen())
    assert list(found["b"]) == [texts[int(offset) % 11] or "" for offset in found["_offset"]]
    assert set(found["n"]) == {"0.000000000000000001"}


@pytest.mark.slow
@pytest.mark.invariant("I1")
def test_added_column_appears_in_new_files(files):
    files.run("a")
    files.columns = "a bigint, b string"
    migrate(files.ledger.url, [files.spec])
    files.run("b", of=lambda at: {"a": 1, "b": f"b{at['_offset']}"})
    assert files.rows() == appended(files.ledger)
    assert files.record(2).layout.columns == {"a": "bigint", "b": "string"}
    files.columns = "a bigint"
    files.run("c")
    # What files from before have is not forgotten.
    assert files.record(3).layout.columns == {"a": "bigint", "b": "string"}


@pytest.mark.slow
def test_incompatible_file_schemas_are_refused(files):
    files.columns = "a bigint, b int"
    migrate(files.ledger.url, [files.spec])
    files.run("a", of=lambda at: {"a": 1, "b": 2})
    before = files.seen()
    files.more = {"partition_by": "b"}
    with pytest.raises(DestinationRefused, match="is partitioned by nothing, not by b"):
        files.run("b", of=lambda at: {"a": 1, "b": 2})
    assert files.seen() == before and files.mark().step == 1


@pytest.mark.slow
def test_case_only_column_difference_is_refused(files):
    files.run("a")
    files.columns = "a bigint, B int"
    migrate(files.ledger.url, [files.spec])
    files.run("b", of=lambda at: {"a": 1, "B": 2})
    files.columns = "a bigint, b int"
    migrate(files.ledger.url, [files.spec])
    before = files.seen()
    with pytest.raises(DestinationRefused, match="has a column B, which differs from b only in case"):
        files.run("c", of=lambda at: {"a": 1, "b": 2})
    assert files.seen() == before and files.mark().step == 2


@pytest.mark.all
@pytest.mark.invariant("I1")
def test_format_change_needs_a_rebuild(files):
    files.run("a")
    files.more = {"format": "csv"}
    with pytest.raises(DestinationRefused, match=r"contains parquet files, not csv. .*attach --anew"):
        files.run("b")
    detach(files.ledger, "line", files.address, "for the test", "me")
    attach(files.ledger, files.spec, files.address, How.ANEW, "for the test", "me", files.opens)
    assert files.rows() == appended(files.ledger) and {path[-4:] for path in files.seen()} == {".csv"}
    files.run("c")
    assert files.rows() == appended(files.ledger)


@pytest.mark.slow
def test_directory_with_foreign_files_is_refused(files):
    files.path.mkdir(parents=True)
    (files.path / "mine.parquet").touch()
    with pytest.raises(DestinationRefused, match=r"already contains mine.parquet and does not belong to this pipeline"):
        files.run("a")
    # Nor is it touched by an attach.
    detach(files.ledger, "line", files.address, "for the test", "me")
    with pytest.raises(DestinationRefused, match=r"already contains mine.parquet"):
        attach(files.ledger, files.spec, files.address, How.ANEW, "for the test", "me", files.opens)
    assert [path.name for path in files.path.iterdir()] == ["mine.parquet"]


@pytest.mark.slow
def test_a_directory_of_another_pipeline_is_refused(files):
    with files.open("other") as other:
        other.start(Mark(0, 1))
    with pytest.raises(DestinationRefused, match="is already a destination of other: rows"):
        files.run("a")
    assert files.seen() == []


@pytest.mark.parametrize(
    ("given", "error"),
    [
        ({"name": "s3://lake/orders"}, "store: s3://lake/orders requires the ID of an Airflow connection"),
        ({"name": "lake/orders"}, "is not an absolute directory path"),
        ({"name": "/lake/a%20b"}, "must not contain '%'"),
        ({"name": "/lake/a", "format": "orc"}, "Files.format"),
    ],
)
def test_invalid_location_is_refused(given, error):
    with pytest.raises(SpecError, match=error):
        Files(**given)


@pytest.mark.parametrize(
    ("columns", "more", "error"),
    [
        ("a bigint", {"partition_by": "b"}, "partition_by 'b' is not one of columns: a"),
        ("a bigint, l array<int>", {"partition_by": "l"}, "values of type array<int> cannot be stored"),
        ("a bigint", {"partition_by": "a"}, "names every column"),
        ("a bigint, ratchet_txid int", {}, "the name is reserved for directories. Rename the column"),
        ("a bigint, l array<timestamp(millis)>", {"format": "csv"}, "declare it as timestamp"),
    ],
)
def test_unsupported_columns_are_refused(columns, more, error):
    with pytest.raises(SpecError, match=error):
        Append("rows", columns=columns, to=Files("/lake/orders", **more))


def test_directory_has_one_canonical_address():
    assert Files("//lake//orders/").address == Files("/lake/orders").address == "files:/lake/orders"
    assert DeltaLake("/lake/orders").address != Files("/lake/orders").address
