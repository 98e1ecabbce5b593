"""One Airflow DAG for each pipeline in include/pipelines; where a task of one of them runs, that one alone."""

from ratchet.airflow.dags import pipeline_dags

globals().update(pipeline_dags()[0])
