from contextlib import ExitStack

import pytest

from ratchet.operate.migrate import migrate
from ratchet.spec.periods import PERIODS_DAG

from .job import Job


@pytest.fixture
def deploy(servers, deployed, tmp_path):
    """Return a function that migrates a pipeline and gives its `Job`. The DAG is paused again after the test.

    `report` names a downstream DAG of closed periods. The test must unpause the periods DAG itself.
    `deployed` must run first, because it has an earlier release create the ledger.
    """
    with ExitStack() as cleanup:

        def deploy(name, report=None):
            job = cleanup.enter_context(Job(name, servers, tmp_path))
            migrate(servers.ledger_url, [job.spec])
            job.find_dag()
            cleanup.callback(job.pause, True)
            if report:
                job.find_dag(report)
                job.pause(False, report)
                cleanup.callback(job.pause, True, PERIODS_DAG)
            return job

        yield deploy
