"""Backfills, replays by date and cleared runs, through a real Airflow."""
