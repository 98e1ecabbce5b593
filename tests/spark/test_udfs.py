"""Module-level UDFs work in every process that imports their module. Each case starts a new interpreter."""

import json
import os
import re
import subprocess
import sys

import pytest

from ratchet import Append
from ratchet.dev.stack import CHECKOUT, prerequisites
from ratchet.dev.stack.connect import spark_home
from ratchet.dev.stack.ports import HOST
from ratchet.spark import process_slice
from ratchet.testing import run
from tests.spark.rig import SINK, numbered, spec_of

pytestmark = pytest.mark.timeout(600)

UDFS = """
from functools import cache
import pandas as pd
from pyspark.sql import SparkSession, functions as F
from pyspark.sql.functions import udf
from pyspark.sql.pandas.functions import pandas_udf
from pyspark.sql.types import IntegerType, StructType

@cache
def double(n):
    return n * 2

@F.udf("int")
def by_string(n):
    return double(n)

@udf(returnType=IntegerType())
def by_object(n):
    return float(by_string.func(n))  # PySpark alone would store null.

@pandas_udf("int")
def pandas_by_string(values: pd.Series) -> pd.Series:
    return values.map(double)

@F.pandas_udf(IntegerType())
def pandas_by_object(values: pd.Series) -> pd.Series:
    return values.map(double)

called = F.udf(double, "int").asNondeterministic()

def transform(rows):
    rows.sparkSession.udf.register("registered", by_string)
    a = called(by_object(by_string(F.expr("registered(a)"))))
    return {"rows": rows.withColumn("a", pandas_by_object(pandas_by_string(a)))}
"""
WITH_COLUMN = UDFS + "POSITIVE = F.col('a') > 0\n"
WITH_SESSION = """
from pyspark.sql.types import DataType
INT = DataType.fromDDL("int")

def transform(rows):
    return {"rows": rows.withColumn("a", (rows.a * 64).cast(INT))}
"""
SPEC = """
from ratchet import Append, Json, Pipeline, Topic
PIPELINE = Pipeline(
    name="p",
    source=Topic({topic!r}, value=Json("a int")),
    transform="udf_jobs:transform",
    sinks=[Append("rows", columns="a int")],
)
"""


@pytest.fixture
def project(tmp_path):
    def run(code, *command, topic="t", spec=SPEC, **variables):
        (tmp_path / "udf_specs").mkdir(exist_ok=True)
        (tmp_path / "udf_specs/p.py").write_text(spec.format(topic=topic))
        (tmp_path / "udf_jobs.py").write_text(code)
        env = os.environ | {
            "JAVA_HOME": str(prerequisites.java().parent.parent),
            "SPARK_HOME": str(spark_home()),
            "SPARK_LOCAL_IP": HOST,
            "PYSPARK_PYTHON": sys.executable,
            "PYTHONPATH": str(tmp_path),
            "RATCHET_PIPELINES": "udf_specs",
        }
        env.pop("SPARK_CONNECT_MODE_ENABLED", None)
        done = subprocess.run(command, env=env | variables, cwd=tmp_path / "udf_specs", capture_output=True, text=True)
        assert done.returncode == 0, done.stdout[-3000:] + done.stderr[-3000:]
        return done.stdout

    return run


@pytest.fixture
def loaded(rig):
    topic = rig.topic()
    rig.send(topic, *numbered([1, 2]))
    return {"topic": topic, "RATCHET_LEDGER_URL": rig.ledger.url, "RATCHET_KAFKA": json.dumps(rig.kafka)}


@pytest.mark.all
@pytest.mark.parametrize("code", [WITH_COLUMN, UDFS, WITH_SESSION], ids=["column", "udfs", "session"])
def test_validate_reports_what_is_unchecked(project, code):
    assert "unchecked" in project(code, sys.executable, "-m", "ratchet", "validate")


@pytest.mark.all
@pytest.mark.parametrize(
    ("code", "spec"),
    [(WITH_COLUMN, SPEC), (UDFS, "import udf_jobs" + SPEC), (WITH_SESSION, SPEC)],
    ids=["column", "imported by the spec", "session"],
)
def test_preview(project, loaded, spark_connect, code, spec):
    command = sys.executable, "-m", "ratchet", "preview", "p", "--json", "--partition=0", "--offset=0"
    output = project(code, *command, spec=spec, RATCHET_SPARK=spark_connect.spark, **loaded)
    assert [row["a"] for row in json.loads(output)["sinks"][SINK]] == [64, 128]


EVERYDAY = """
from pyspark.sql import functions as F
from pyspark.sql.types import StringType

text = F.udf(lambda a: a, StringType())

def transform(rows):
    return {"rows": rows.select("a").where(text("a") == "1")}
"""


@pytest.mark.all
def test_preview_filters_by_a_udf(project, loaded, spark_connect):
    command = sys.executable, "-m", "ratchet", "preview", "p", "--partition=0", "--offset=0"
    output = project(EVERYDAY, *command, RATCHET_SPARK=spark_connect.spark, **loaded)
    assert "rows: 1 row" in output


@pytest.mark.all
def test_spark_submit(project, loaded, rig, tmp_path, monkeypatch):
    (tmp_path / "udf_jobs.py").write_text(WITH_COLUMN)
    monkeypatch.syspath_prepend(tmp_path)
    (work,) = rig.begin(spec_of(loaded["topic"], "udf_jobs:transform", "a int"))
    submit = spark_home() / "bin/spark-submit", "--master", "local[1]", "--conf", "spark.ui.enabled=false"
    project(WITH_COLUMN, *submit, process_slice.__file__, "p", *map(str, work.token.numbers), **loaded)
    assert sorted(row["a"] for row in rig.written(work, SINK)) == [64, 128]


@pytest.mark.all
def test_the_guides_example(session, tmp_path, monkeypatch):
    guide = (CHECKOUT / "docs/guides/transforms.md").read_text()
    (tmp_path / "udf_guide.py").write_text(re.search(r"## Use a UDF.*?```.*?\n(.*?)```", guide, re.DOTALL)[1])
    monkeypatch.syspath_prepend(tmp_path)
    columns = "sku string, amount double"
    spec = spec_of("orders", "udf_guide:transform", columns, [Append("orders", columns=columns)])
    assert run(spec, [{"sku": " x", "amount": 4}], spark=session)["orders"] == [{"sku": "X", "amount": 5}]


USER_TEST = """
import sys
sys.path.insert(0, sys.argv[1])  # As pytest does, so Spark's workers do not find the project.
from ratchet.testing import run
from udf_specs.p import PIPELINE
from pyspark.sql import SparkSession

def check(spark=None):
    assert run(PIPELINE, [{"a": 1}], spark=spark)["rows"] == [{"a": 64}]
    SparkSession.active().stop()
"""
SEVERAL_SESSIONS = """
from udf_jobs import by_string
assert by_string.func(1) == 2
check()
check()
check(SparkSession.builder.remote(sys.argv[2]).create())
check(SparkSession.builder.remote(sys.argv[2]).create())
"""


@pytest.mark.all
@pytest.mark.parametrize(
    ("code", "steps"), [(UDFS, SEVERAL_SESSIONS), (WITH_COLUMN, "check()")], ids=["udfs", "column"]
)
def test_ratchet_testing(project, spark_connect, tmp_path, code, steps):
    project(code, sys.executable, "-c", USER_TEST + steps, tmp_path, spark_connect.spark, PYTHONPATH="")
