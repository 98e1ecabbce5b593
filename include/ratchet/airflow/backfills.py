"""Removes the parameters that a Backfill's run has inherited from an earlier run with the same logical date.

Airflow keeps a reused run's `conf` unless the Backfill has its own. A task cannot tell the two apart, so this listener
does it in the scheduler, before any task starts.
"""

from __future__ import annotations

from typing import Any

from airflow.listeners import hookimpl

from ratchet.airflow.run_launcher import PREVIEW, is_pipeline_run


@hookimpl
def on_dag_run_running(dag_run: Any) -> None:
    if dag_run.backfill_id is None or not dag_run.conf or not is_pipeline_run(dag_run):
        return
    if not dag_run.backfill.dag_run_conf:
        parameters = {PREVIEW, *dag_run.dag.params}
        dag_run.conf = {name: value for name, value in dag_run.conf.items() if name not in parameters}
