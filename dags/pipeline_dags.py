"""One Airflow DAG for each pipeline in include/pipelines; where a task of one of them runs, that one alone."""

from airflow.sdk import get_parsing_context

from ratchet.airflow.arguments import fault
from ratchet.airflow.factory import make_dag
from ratchet.airflow.optimize import optimize_dag
from ratchet.destinations.lake import OPTIMIZE_DAG, with_upkeep
from ratchet.spec.loading import load_pipeline, read_specs

wanted = get_parsing_context().dag_id
if wanted == OPTIMIZE_DAG:
    globals()[OPTIMIZE_DAG] = optimize_dag()
else:
    specs = [load_pipeline(wanted)] if wanted else [spec for spec in read_specs()[0].values() if not fault(spec)]
    if not wanted and any(map(with_upkeep, specs)):
        globals()[OPTIMIZE_DAG] = optimize_dag()
    for spec in specs:
        globals()[spec.name] = make_dag(spec)
