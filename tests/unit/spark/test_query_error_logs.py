"""A query's error is reported once, without PySpark's own dump of it."""

import pytest
from pyspark.errors.exceptions.connect import AnalysisException, DataFrameQueryContext, SQLQueryContext
from pyspark.sql.connect.proto import FetchErrorDetailsResponse

from ratchet.errors import TransformError
from ratchet.spark.failure import explained
from tests.spark.logs import capture_pyspark_logs


@pytest.mark.parametrize("context", [SQLQueryContext, DataFrameQueryContext])
@pytest.mark.parametrize(("level", "private", "dumps"), [(None, False, 0), ("error", False, 1), ("error", True, 0)])
def test_dump_appears_only_on_request(context, level, private, dumps, caplog, monkeypatch):
    capture_pyspark_logs(caplog, monkeypatch)
    monkeypatch.delenv("SPARK_CONNECT_LOG_LEVEL", raising=False)
    if level:
        monkeypatch.setenv("SPARK_CONNECT_LOG_LEVEL", level)
    with pytest.raises(TransformError) as raised, explained("orders", "jobs.orders:run", lambda: None, private):
        raise AnalysisException("no column whh", contexts=[context(FetchErrorDetailsResponse.QueryContext())])
    assert ("whh" in str(raised.value)) != private
    assert len(caplog.records) == dumps
