"""What a transform finds around it: no earlier job's cache, the transaction's time, and only the source's columns."""

import json
import os
from datetime import UTC, date, datetime
from uuid import uuid4

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from ratchet import Accumulate, Append, Debezium, First, Json, Pipeline, Sql, Topic, Upsert
from ratchet.errors import BatchDependent, RatchetError, TransformError
from ratchet.testing import Record, check, run

from . import surroundings
from .conftest import CLASSIC

pytestmark = pytest.mark.slow(except_first=True)

TIME = datetime(2026, 3, 1, 23, 30, 15, 123456, UTC)
PAYMENT = {"currency": "usd", "amount": 100}


def pipeline(transform, value="currency string, amount int", columns="amount int", sinks=None, **options):
    return Pipeline(
        name="p",
        source=value if isinstance(value, Topic) else Topic("t", value=Json(value)),
        transform=f"{surroundings.__name__}:{transform}" if isinstance(transform, str) else transform,
        sinks=sinks or [Append("out", columns=columns)],
        **options,
    )


def write_rate(file, currency, rate):
    pq.write_table(pa.table({"currency": [currency], "rate": pa.array([rate], pa.int32())}), file)


@pytest.mark.parametrize("transform", ["cached", "persisted_in_a_thread", "with_the_usual_session"])
def test_cached_lookup_has_the_current_values(spark, tmp_path, monkeypatch, transform):
    monkeypatch.setenv(surroundings.RATES, str(tmp_path))
    for rate in (1, 2):
        write_rate(tmp_path / "rates.parquet", "usd", rate)
        assert run(pipeline(transform), [PAYMENT], spark=spark)["out"] == [{"amount": 100 * rate}]


@pytest.mark.parametrize("transform", ["catalog_table", "catalog_table_of_the_reader", "collected_from_a_subquery"])
def test_catalog_table_has_its_new_file(spark, tmp_path, monkeypatch, transform):
    monkeypatch.setenv(surroundings.RATES, table := f"rates_{uuid4().hex}")
    write_rate(tmp_path / "first.parquet", "eur", 1)
    spark.sql(f"create table {table} using parquet location '{tmp_path}'")
    assert run(pipeline(transform), [PAYMENT], spark=spark)["out"] == [{"amount": None}]
    write_rate(tmp_path / "second.parquet", "usd", 2)
    assert run(pipeline(transform), [PAYMENT], spark=spark)["out"] == [{"amount": 200}]


def test_python_clock_is_refused_with_several_sinks(spark, tmp_path, monkeypatch):
    monkeypatch.setenv(surroundings.RATES, str(tmp_path))
    write_rate(tmp_path / "rates.parquet", "usd", 1)
    sinks = [Append("out", columns="amount int, at timestamp"), Accumulate("totals.of_amounts", sum="amount int")]
    with pytest.raises(BatchDependent, match="another value of 'at' when it runs again"):
        run(pipeline("stamped_by_python", sinks=sinks), [PAYMENT] * 3, spark=spark)


def test_check_accepts_dead_letters_that_some_records_lack(spark, tmp_path, monkeypatch):
    monkeypatch.setenv(surroundings.RATES, str(tmp_path))
    write_rate(tmp_path / "rates.parquet", "usd", 1)
    result = check(pipeline("rejected_without_a_reason"), [PAYMENT, {"currency": "chf"}], spark=spark)
    assert result["out"] == [{"amount": 100}] and [*result.dead_letters] == [1]


def test_cached_filter_of_a_change_stream(spark):
    def change(operation, key, amount):
        return Record({"op": operation, "before": None, "after": {"id": key, "amount": amount}}, key={"id": key})

    source = Topic("t", value=Debezium("amount int"), key=Json("id int"))
    spec = pipeline("cached_filter", source, sinks=[Upsert("out", key="id int", columns="amount int")])
    changes = [change("c", 1, 20), change("c", 2, 30), change("u", 1, 5)]
    for _ in range(2):
        assert run(spec, changes, spark=spark)["out"] == [{"id": 2, "amount": 30}]


CLOCK_STATEMENT = "select now() at, current_date as day, unix_timestamp() as seconds from records where now() = now()"


@pytest.mark.parametrize(
    "transform", ["clock_functions", "clock_expressions", "clock_in_spark_sql", Sql(out=CLOCK_STATEMENT)], ids=str
)
def test_clock_is_the_transactions_time(spark, transform):
    spec = pipeline(transform, columns="at timestamp, day date, seconds bigint")
    expected = {"at": TIME, "day": date(2026, 3, 1), "seconds": int(TIME.timestamp())}
    assert run(spec, [PAYMENT], spark=spark, txn_time=TIME)["out"] == [expected]


@pytest.mark.parametrize("transform", ["column_or_clock", Sql(out="select current_date as day from records")], ids=str)
def test_source_column_takes_precedence_over_the_clock(spark, transform):
    spec = pipeline(transform, "amount int, current_date date", "day date")
    assert run(spec, [{"current_date": "1999-12-31"}], spark=spark)["out"] == [{"day": date(1999, 12, 31)}]


@pytest.mark.parametrize(
    ("in_utc", "advised"),
    [
        ("todays_date", "todays_date_in_berlin"),
        (
            Sql(out="select current_date() as day from records"),
            Sql(out="select cast(from_utc_timestamp(now(), 'Europe/Berlin') as date) as day from records"),
        ),
    ],
    ids=["frames", "sql"],
)
def test_current_date_of_a_local_pipeline_needs_a_zone(spark, in_utc, advised):
    def days(transform):
        spec = pipeline(transform, columns="day date", timezone="Europe/Berlin")
        return run(spec, [PAYMENT], spark=spark, txn_time=TIME)["out"]

    with pytest.raises(RatchetError, match="from_utc_timestamp"):
        days(in_utc)
    assert days(advised) == [{"day": date(2026, 3, 2)}]


def test_record_that_is_sent_twice_has_one_hash(spark):
    sinks = [First("payments", key="id bigint", columns="amount int"), Accumulate("t", of="payments", sum="amount int")]
    payments = [{"currency": "usd", "amount": 10}] * 2
    assert run(pipeline("keyed_by_all_columns", sinks=sinks), payments, spark=spark)["t"] == [{"amount_sum": 10}]


@pytest.mark.parametrize(
    ("star", "rest", "expected"),
    [
        ("* except (ssn)", "", {"amount": 1}),
        ("r.*", "-- not _record", {"ssn": "078", "amount": 1}),
        ("* except (ssn)", "where _offset = 0", {"amount": 1}),
        ("* except (_KEY, ssn)", "where _record is not null", {"amount": 1}),
        ("_offset, r.*", "where 2 * amount > size(_headers)", {"_offset": 0, "ssn": "078", "amount": 1}),
    ],
)
def test_star_of_a_statement_has_no_metadata(spark, star, rest, expected):
    statement = Sql(out=f"select to_json(struct({star})) as document from records r {rest}")  # noqa: S608
    record = Record({"ssn": "078", "amount": 1}, headers={"authorization": "secret"})
    (row,) = run(pipeline(statement, "ssn string, amount int", "document string"), [record], spark=spark)["out"]
    assert json.loads(row["document"]) == expected


def test_statement_needs_the_index_for_the_id_of_an_exploded_row(spark):
    def tags(items, view):
        statement = Sql(out=f"select xxhash64({items}) as id, tag from records lateral view {view}")  # noqa: S608
        spec = pipeline(statement, "tags array<string>", sinks=[First("out", key="id bigint", columns="tag string")])
        return sorted(row["tag"] for row in run(spec, [{"tags": ["x", "y", "z"]}], spark=spark)["out"])

    with pytest.raises(TransformError, match="statement 'out' reads _n after a generator.*posexplode"):
        tags("_partition, _offset, _n", "explode(tags) t as tag")
    assert tags("_partition, _offset, _n, i", "posexplode(tags) t as i, tag") == ["x", "y", "z"]


@pytest.mark.parametrize("transform", ["rejected_in_pandas", "rejected_in_spark_sql"])
def test_dead_letter_regains_its_record(spark, transform):
    result = run(pipeline(transform, "amount int"), [b'{"amount": 20}', b'{"amount":  5}'], spark=spark)
    assert result["out"] == [{"amount": 20}]
    assert [(row["value"], row["error"]) for row in result.given["dead_letters"]] == [(b'{"amount":  5}', "too small")]


@pytest.mark.parametrize("transform", ["aliased", "mapped", "guarded"])
def test_rows_of_one_record_keep_their_numbers(spark, transform):
    source = Topic("t", value=Json("amount int", rows="array"))
    records = [[{"amount": 1 + number} for number in range(70)]] * 2
    rows = run(pipeline(transform, source), records, spark=spark).given["out"]
    assert {(row["_n"] + 1) - row["amount"] for row in rows} == {0}
    assert len(rows) == (140 if transform == "guarded" else 138)


@pytest.mark.parametrize("start", [0, 100, 200])
def test_action_is_compared_with_the_real_batch(spark, start):
    days = [{"day": "2026-03-02" if start <= number < start + 5 else "2026-03-01"} for number in range(205)]
    with pytest.raises(BatchDependent, match="another number of rows beside other records"):
        run(pipeline("newest_day", "day date", "day date"), days, spark=spark)


@pytest.mark.skipif(CLASSIC in os.environ, reason="A classic session has RDDs.")
def test_rdd_gets_advice(spark):
    with pytest.raises(TransformError, match="uses rdd, which Spark Connect lacks. Use DataFrame methods such as isE"):
        run(pipeline("resilient_dataset"), [PAYMENT], spark=spark)
