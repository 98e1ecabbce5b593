"""The pipeline that Airflow runs during a failover."""
