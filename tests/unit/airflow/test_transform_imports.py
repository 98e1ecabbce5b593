"""Airflow retries a task whose transform failed to import, unless the code itself is wrong."""

import pytest

from ratchet import Append, Json, Pipeline, Topic
from ratchet.errors import SpecError, is_retryable


@pytest.mark.parametrize(
    ("code", "is_retried"),
    [
        ("raise ConnectionError('the rates server is down')", True),
        ("import psycopg\nraise psycopg.OperationalError('too many clients')", True),
        ("def (", False),
        ("import absent_rates", False),
    ],
)
def test_retry(tmp_path, monkeypatch, code, is_retried):
    (tmp_path / "rates_job.py").write_text(code)
    monkeypatch.syspath_prepend(tmp_path)
    source, sink = Topic("t", value=Json("id int")), Append("s", columns="id int")
    with pytest.raises(SpecError, match="cannot be imported") as failure:
        Pipeline(name="p", source=source, transform="rates_job:run", sinks=[sink]).load_transform()
    assert is_retryable(failure.value) == is_retried and failure.value.code == "RAT-101"
