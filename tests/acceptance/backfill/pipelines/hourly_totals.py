"""The example, which reopens its periods once the test has created a file in Airflow's home."""

import os
from pathlib import Path

from examples.hourly_totals import PIPELINE as CLOSING

MARKER = "hours_are_reopened"
REOPENING = CLOSING.model_copy(update={"close": CLOSING.close.model_copy(update={"reopen": True})})
PIPELINE = REOPENING if Path(os.environ.get("AIRFLOW_HOME", ""), MARKER).exists() else CLOSING
