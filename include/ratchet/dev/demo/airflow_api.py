"""The demo's requests to its own Airflow."""

from __future__ import annotations

import json
import time
from collections.abc import Callable
from datetime import UTC, datetime
from functools import partial
from http import HTTPStatus
from typing import Any, TypeVar
from urllib.error import HTTPError
from urllib.parse import quote
from urllib.request import Request, urlopen

import psutil

from ratchet.dev.stack.watchdog import Watchdog
from ratchet.errors import StackError

PATIENCE_SECONDS = 300
"""How long the servers may be idle without progress before the demo gives up."""
T = TypeVar("T")


def wait_for(subject: str, probe: Callable[[], T | None]) -> T:
    """Return the first true result of `probe`. Raises StackError if the servers appear to be hung."""
    watchdog = Watchdog(partial(psutil.Process().children, recursive=True), PATIENCE_SECONDS)
    while not (result := probe()):
        if symptom := watchdog.check():
            raise StackError(f"gave up waiting for {subject} after {symptom}. Check the runs and task logs in Airflow.")
        time.sleep(0.5)
    return result


class Dag:
    """One DAG, through Airflow's REST API."""

    def __init__(self, url: str, name: str):
        self._url, self._name, self._path = url, name, f"dags/{name}"

    def unpause(self) -> None:
        """Unpause the DAG as soon as Airflow has parsed it."""
        wait_for(f"the DAG {self._name}", self._is_parsed)
        self._request("PATCH", self._path, {"is_paused": False})

    def _is_parsed(self) -> bool:
        # The database may still describe the DAG as it was before the last edit of its spec.
        dags = self._request("GET", f"dags?dag_id_pattern={self._name}")["dags"]
        parsed = next((dag["last_parsed_time"] for dag in dags if dag["dag_id"] == self._name), None)
        return parsed is not None and datetime.fromisoformat(parsed).timestamp() > psutil.Process().create_time()

    def is_idle(self) -> bool:
        """Whether no run is due, queued or running."""
        due = self._request("GET", self._path)["next_dagrun_run_after"]
        if due and datetime.fromisoformat(due) <= datetime.now(UTC):
            return False
        return not self._request("GET", f"{self._path}/dagRuns?state=queued&state=running")["dag_runs"]

    def trigger(self) -> None:
        self._request("POST", f"{self._path}/dagRuns", {"logical_date": None})

    def running_pids(self, run_id: str, task_id: str) -> dict[int, int]:
        """Return the process id of each running instance of a task, by map index."""
        path = f"{self._path}/dagRuns/{quote(run_id, safe='')}/taskInstances?state=running"
        tasks = self._request("GET", path)["task_instances"]
        return {task["map_index"]: task["pid"] for task in tasks if task["task_id"] == task_id and task["pid"]}

    def wait_for_backfills(self) -> None:
        """Wait until Airflow accepts another Backfill. It marks finished ones as complete every 30 seconds."""
        path = f"backfills?dag_id={self._name}&order_by=-id"
        wait_for(
            f"the Backfill of {self._name} to complete",
            lambda: all(each["completed_at"] for each in self._request("GET", path)["backfills"]),
        )

    def backfill(self, logical_date: datetime) -> str:
        """Run a Backfill of one scheduled time, and return the id of its run. Raises StackError if the run fails."""
        self.wait_for_backfills()
        date = logical_date.isoformat()
        body = {"dag_id": self._name, "from_date": date, "to_date": date, "reprocess_behavior": "completed"}
        self._request("POST", "backfills", body)
        dates = f"logical_date_gte={quote(date)}&logical_date_lte={quote(date)}"
        # A run of an earlier Backfill is reused, and may keep its state until the request above has committed.
        path = f"{self._path}/dagRuns?{dates}&end_date_gte={quote(datetime.now(UTC).isoformat())}"
        (run,) = wait_for(
            "the Backfill", lambda: self._request("GET", f"{path}&state=success&state=failed")["dag_runs"]
        )
        if run["state"] != "success":
            raise StackError(
                f"the Backfill run {run['dag_run_id']} failed: {run['note'] or 'it left no note.'} Check its logs in "
                ".state/demo/airflow/logs, then run the demo again."
            )
        return run["dag_run_id"]

    def _request(self, method: str, path: str, body: dict[str, Any] | None = None) -> dict[str, Any]:
        data = None if body is None else json.dumps(body).encode()
        request = Request(f"{self._url}/api/v2/{path}", data, {"Content-Type": "application/json"}, method=method)

        def send() -> dict[str, Any] | None:
            try:
                with urlopen(request, timeout=PATIENCE_SECONDS) as response:
                    return json.load(response)
            except HTTPError as error:
                if error.code >= HTTPStatus.INTERNAL_SERVER_ERROR:
                    return None
                raise StackError(
                    f"Airflow rejected {method} {path}: {error.read().decode()}. Run the demo again to resume."
                ) from None
            except OSError:
                # The supervisor restarts an API server that has died.
                return None

        return wait_for(f"Airflow to answer {method} {path}", send)
