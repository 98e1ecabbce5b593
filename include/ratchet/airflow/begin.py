"""begin: the task that finds this run's transaction and hands its slices to the mapped tasks."""

from __future__ import annotations

from typing import Any

from ratchet.airflow.operator import PipelineOperator
from ratchet.airflow.run_launcher import BEGIN


class BeginOperator(PipelineOperator):
    """Resume, adopt or allocate a transaction, else skip the run; and start another run if that leaves work for one.

    Returns all slices of its plan in slice order, `[{"slice": 0, "name": "flights-0 [120,240)", "of": "12"}, …]`, `of`
    being the transaction: Airflow maps by position. All three connections are looked up first, so that a missing one
    costs no txid. A request that needs more than one transaction gets a single item, whose `slice` is None.
    """

    required_id = BEGIN

    def execute(self, context: Any) -> list[dict[str, Any]]:
        from ratchet.airflow.begin_task import run_begin

        return run_begin(context, self.pipeline)
