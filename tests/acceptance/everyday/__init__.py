"""The examples of everyday jobs, through one real Airflow."""
