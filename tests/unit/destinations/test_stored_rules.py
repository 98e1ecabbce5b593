"""A replay restores the rules of destinations that its process has never imported."""

import subprocess
import sys

import pytest

SCRIPT = """
from ratchet.destinations.stored_rules import restore_rule
for stored in (
    {"rule": "kafka_record_key", "column": "k"},
    {"rule": "iceberg_truncated_number", "column": "n", "width": 10},
    {"rule": "output_values", "format": "csv"},
    {"rule": "not_null", "columns": ["a"]},
    {"rule": "postgres_values"},
    {"rule": "mine"},
):
    print(type(restore_rule(stored)).__name__)
"""


@pytest.mark.all
def test_a_new_process_restores_the_rules_of_every_package():
    done = subprocess.run([sys.executable, "-c", SCRIPT], capture_output=True, text=True, check=False)
    assert done.stdout.split() == ["RecordKey", "TruncatedNumber", "OutputValues", "NotNull", "PostgresValues"]
    assert "unknown row check 'mine'" in done.stderr
