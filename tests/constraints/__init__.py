"""The test environment with the versions in Airflow's constraints file, and with every extra."""

from pathlib import Path

PINS = Path(__file__).with_name("airflow.txt")
LOCK = Path(__file__).with_name("requirements.txt")
PYTHON = "3.12"
