"""A right transform equals the same function in batch Spark, and a wrong one is refused with its alternative."""

import os
import subprocess
import sys
from collections import Counter
from datetime import datetime
from pathlib import Path

import pyarrow as pa
import pytest

from ratchet.errors import TransformError
from ratchet.testing import run

from . import more_right, more_wrong, python_code, right, unnamed, wrong
from .conftest import CLASSIC
from .shop import CASES, COLUMNS, orders

RIGHT = [name for name, case in CASES.items() if case.refusal is None]
WRONG = [name for name, case in CASES.items() if case.refusal]
assert right and wrong and more_right and more_wrong and python_code

pytestmark = pytest.mark.slow(except_first=True)


@pytest.fixture(scope="module")
def table(spark):
    """The records as a batch job would read them, with their positions."""
    rows = [
        {**order, "at": datetime.fromisoformat(order["at"]), "_partition": 0, "_offset": number, "_n": 0}
        for number, order in enumerate(orders())
    ]
    empty = spark.createDataFrame([], f"{COLUMNS}, _partition int, _offset bigint, _n int").toArrow()
    return pa.Table.from_pylist(rows, empty.schema)


@pytest.mark.parametrize("name", RIGHT)
def test_right_transform_equals_the_batch_job(spark, table, name):
    case = CASES[name]
    columns = [column.name for column in case.sink.needed]
    if case.function.__module__ == unnamed.__name__:
        table = table.drop_columns(["_partition", "_offset", "_n"])
    if case.function.__annotations__:
        expected = case.function(table)["out"].select(columns)
    else:
        expected = case.function(spark.createDataFrame(table))["out"]
        expected = expected.select(columns).toArrow()
    rows = run(case.spec, orders(), spark=spark).given["out"]
    assert rows and Counter(repr([row[each] for each in columns]) for row in rows) == Counter(
        repr([*row.values()]) for row in expected.to_pylist()
    )
    assert all(row["id"] == row["_offset"] // 2 for row in rows if "id" in row)
    if case.sink.has_positions:
        assert len({(row["_offset"], row["_n"]) for row in rows}) == len(rows)


@pytest.mark.parametrize("name", WRONG)
def test_wrong_transform_is_refused(spark, name):
    with pytest.raises(TransformError, match=CASES[name].refusal):
        run(CASES[name].spec, orders(), spark=spark)


@pytest.mark.all
@pytest.mark.timeout(1200)
@pytest.mark.skipif(CLASSIC in os.environ, reason="This is the process that it starts.")
def test_classic_session_gives_the_same_verdicts():
    """A process cannot have both kinds of session."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("SPARK_", "PYTEST_"))}
    files = [__file__, str(Path(__file__).with_name("test_surroundings.py"))]
    command = [sys.executable, "-m", "pytest", *files, "-m", "", "-q", "--tb=short", "--show-capture=no"]
    result = subprocess.run(command, env=environment | {CLASSIC: "1"}, capture_output=True, text=True)
    assert result.returncode == 0, result.stdout
