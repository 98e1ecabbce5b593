"""An example of your own DAG: it loads the waiting flights, and then reports what has changed."""

from typing import Any

from airflow.sdk import DAG, task

from ratchet.airflow.operators import LoadOperator

with DAG("flights_report", description="Loads the flights, and reports the days that changed", tags=["demo"]):

    @task
    def report(load: Any) -> None:
        if not load["txids"]:
            print("No flights were waiting, so nothing has changed.")
            return
        print(f"Transactions: {load['txids']}. Changed days: {load['dates']['flights']}.")

    report(LoadOperator(task_id="load", pipeline="flights").output)
