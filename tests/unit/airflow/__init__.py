"""The DAGs, operators and connections of `ratchet.airflow`."""
