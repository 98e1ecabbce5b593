"""A downstream Airflow DAG that reads the closed hours."""

from airflow.sdk import Asset, dag, task

CLOSED = Asset("x-ratchet://hourly_totals/closed")


@dag(schedule=[CLOSED])
def hourly_report():
    @task
    def report(triggering_asset_events=None):
        import psycopg

        from ratchet.airflow.connections import ledger_url

        extras = [event.extra for event in triggering_asset_events[CLOSED]]
        total = "select sum(amount_sum)::text from hourly_sales where hour < %s::timestamptz"
        with psycopg.connect(ledger_url("ratchet_ledger")) as conn:
            return [{**each, "total": conn.execute(total, [each["closed_until"]]).fetchone()[0]} for each in extras]

    report()


hourly_report()
