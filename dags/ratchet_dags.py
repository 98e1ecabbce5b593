"""Creates an Airflow DAG for each ratchet pipeline, and the maintenance DAG."""

from ratchet.airflow.dags import create_dags

globals().update(create_dags())
