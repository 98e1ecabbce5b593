"""The example with the lateness in a file of Airflow's home, so that a test can close past days one by one."""

import os
from datetime import timedelta
from pathlib import Path

from examples.daily_totals import PIPELINE as EXAMPLE

LATENESS_FILE = "lateness_in_seconds"
_file = Path(os.environ.get("AIRFLOW_HOME", ""), LATENESS_FILE)
_lateness = timedelta(seconds=float(_file.read_text())) if _file.exists() else EXAMPLE.close.lateness
PIPELINE = EXAMPLE.model_copy(update={"close": EXAMPLE.close.model_copy(update={"lateness": _lateness})})
