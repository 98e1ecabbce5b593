"""Capture of the logs that PySpark writes by itself."""

from pyspark.logger import PySparkLogger

from ratchet.spark.failure import CONNECT_LOGGER


def capture_pyspark_logs(caplog, monkeypatch):
    """Enable the loggers, as Airflow's logging set-up does, and send their records to `caplog`.

    An earlier test can leave them disabled, if its jobs overlapped in threads without a `TaskSession`.
    """
    for name in ("SQLQueryContextLogger", "DataFrameQueryContextLogger", CONNECT_LOGGER):
        logger = PySparkLogger.getLogger(name)
        monkeypatch.setattr(logger, "disabled", False)
        monkeypatch.setattr(logger, "handlers", [caplog.handler])
