"""A downstream Airflow DAG that reads the days which an event names."""

from airflow.sdk import Asset, dag, task

CLOSED = Asset("x-ratchet://daily_totals/closed")


@dag(schedule=[CLOSED])
def daily_report():
    @task
    def report(triggering_asset_events=None):
        import psycopg

        from ratchet.airflow.connections import ledger_url

        query = "select day::text, amount_sum::int from daily_receipts where day = any(%s::date[])"
        with psycopg.connect(ledger_url("ratchet_ledger")) as conn:
            return [
                {**each, "totals": dict(conn.execute(query, [each["closed_periods"] + each["restated_periods"]]))}
                for each in (event.extra for event in triggering_asset_events[CLOSED])
            ]

    report()


daily_report()
