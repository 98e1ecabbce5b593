"""Freshness and cost under a steady trickle of records, through Airflow."""
