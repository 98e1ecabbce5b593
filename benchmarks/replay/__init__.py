"""The speed of replays through Airflow."""
