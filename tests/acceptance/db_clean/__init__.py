"""The pipelines that run beside `airflow db clean`."""
