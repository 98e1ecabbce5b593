"""`make bench`: throughput from a trigger in Airflow to the last commit, beside Flink and Structured Streaming."""
