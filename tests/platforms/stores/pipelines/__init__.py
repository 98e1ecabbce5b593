"""The pipeline of the test through Airflow."""
