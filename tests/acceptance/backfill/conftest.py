import json
import os
from pathlib import Path

import pytest

from ratchet import Arrivals
from ratchet.dev.stack import CHECKOUT, Stack
from ratchet.operate.migrate import migrate
from ratchet.spec.periods import PERIODS_DAG
from tests.acceptance.conftest import BUNDLES
from tests.acceptance.runs import LESS_POLLING, MAINTENANCE
from tests.acceptance.transforms import HOLDS
from tests.until import until
from tests.upgrade.releases import FORMAT_3, extract, python

from .deployment import DAYS, PIPELINES, Deployment


@pytest.fixture(scope="package")
def holds(scratch):
    (scratch / "backfill-holds").mkdir()
    return scratch / "backfill-holds"


@pytest.fixture(scope="package")
def servers(scratch, holds):
    """All servers. Airflow has the specs in `pipelines/` and the DAG files in `everyday/dags/`."""
    folders = {"dags-folder": CHECKOUT / "dags", "everyday": Path(__file__).parent / "everyday/dags"}
    local = "airflow.dag_processing.bundles.local.LocalDagBundle"
    bundles = [{"name": name, "classpath": local, "kwargs": {"path": str(at)}} for name, at in folders.items()]
    env = {
        "RATCHET_PIPELINES": PIPELINES,
        HOLDS: str(holds),
        BUNDLES: json.dumps(bundles),
        "AIRFLOW__CORE__DAGS_ARE_PAUSED_AT_CREATION": "True",
    }
    with Stack(scratch / "backfill", env=env | LESS_POLLING) as stack:
        yield stack


@pytest.fixture(scope="package")
def deployed(servers, holds, scratch):
    """Return a function that gives a running pipeline. Commit 837a62c5 created the ledger and loaded `upgraded`."""
    pipelines = {name: Deployment(name, servers, holds) for name in ("daily", "interval", "manual", "arriving")}
    pipelines |= {name: Deployment(name, servers, holds) for name in ("skipping", "live", "both")}
    pipelines |= {name: Deployment(name, servers, holds, partitions=1) for name in ("upgraded", "filled", "submitted")}
    pipelines |= {name: Deployment(name, servers, holds, partitions=1) for name in ("udfs", "secret", "unreachable")}
    pipelines |= {name: Deployment(name, servers, holds, partitions=1) for name in ("sales", "costs")}
    for name in ("offline", "cancelled"):
        pipelines[name] = Deployment(name, servers, holds)
        pipelines[name].produce_days(DAYS[:1])
    for name in ("daily", "interval", "upgraded"):
        pipelines[name].produce_days()
    release = extract(FORMAT_3, scratch / "backfill-release", "include/ratchet")
    arguments = servers.ledger_url, servers.kafka["bootstrap.servers"]
    python(release, "-m", f"{__package__}.old_release", *arguments, **{HOLDS: os.fspath(holds)})
    migrate(servers.ledger_url, [each.spec for each in pipelines.values()])
    # This DAG is created unpaused, and only the examples with periods need it.
    pipelines["daily"].find_dag(PERIODS_DAG)
    pipelines["daily"].pause(True, PERIODS_DAG)

    def start(name):
        pipeline = pipelines[name]
        for dag in (name, MAINTENANCE):
            pipeline.find_dag(dag)
            pipeline.pause(False, dag)
        if isinstance(pipeline.spec.runs, Arrivals):
            pipeline.reparse()
        if pipeline.spec.schedule:
            until("Airflow has started the latest scheduled run", lambda: pipeline.runs(""))
        pipeline.catch_up()
        return pipeline

    yield start
    for each in pipelines.values():
        each.__exit__()
