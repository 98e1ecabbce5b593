"""The executor that the manual recommends frees the slot of a task that the scheduler revokes."""

from types import SimpleNamespace
from uuid import uuid4

from airflow.models.taskinstancekey import TaskInstanceKey

from ratchet.airflow.executor import LocalExecutor


def test_a_revoked_task_frees_its_slot():
    executor = LocalExecutor(parallelism=1)
    ti = SimpleNamespace(id=uuid4(), key=TaskInstanceKey("orders", "begin", "run", 1, -1))
    # Airflow 3.4 tracks tasks by UUID.
    executor.running.add(executor.get_task_key(ti) if hasattr(executor, "get_task_key") else ti.key)
    assert executor.slots_available == 0
    executor.revoke_task(ti=ti)
    assert executor.slots_available == 1
