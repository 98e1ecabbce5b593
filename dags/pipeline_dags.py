"""One Airflow DAG for each pipeline in include/pipelines; where a task of one of them runs, that one alone."""

from airflow.sdk import get_parsing_context

from ratchet.airflow.arguments import fault
from ratchet.airflow.closing import periods_dag
from ratchet.airflow.factory import make_dag
from ratchet.airflow.optimize import optimize_dag
from ratchet.destinations.lake import OPTIMIZE_DAG, with_upkeep
from ratchet.operate.project.pipeline_warnings import PipelineWarnings
from ratchet.spec.loading import load_pipeline, read_specs
from ratchet.spec.periods import PERIODS_DAG

wanted = get_parsing_context().dag_id
if wanted == OPTIMIZE_DAG:
    globals()[OPTIMIZE_DAG] = optimize_dag()
elif wanted == PERIODS_DAG:
    globals()[PERIODS_DAG] = periods_dag()
else:
    specs = [load_pipeline(wanted)] if wanted else [spec for spec in read_specs()[0].values() if not fault(spec)]
    if not wanted and any(map(with_upkeep, specs)):
        globals()[OPTIMIZE_DAG] = optimize_dag()
    if not wanted and any(spec.close for spec in specs):
        globals()[PERIODS_DAG] = periods_dag()
    warnings = PipelineWarnings(specs)
    for spec in specs:
        globals()[spec.name] = make_dag(spec, warnings=warnings)
