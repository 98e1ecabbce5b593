"""Corrections through a real Airflow, after Kafka has deleted the records."""
