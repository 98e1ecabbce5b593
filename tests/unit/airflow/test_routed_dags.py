"""The DAG, the watcher and the validation of a pipeline with routes."""

from examples.mirror import PIPELINE
from ratchet import Arrivals
from ratchet.airflow.arrivals import ArrivalsTrigger, arrivals_of
from ratchet.airflow.factory import make_dag
from ratchet.airflow.topic_watcher import _end_offsets
from ratchet.commands import validate


def test_dag_describes_each_route():
    description = make_dag(PIPELINE, auto_register=False).doc_md
    assert "- Topic `shop.public.orders` as debezium" in description
    assert "The transform is `examples.mirror:with_history`." in description


def test_watcher_does_not_wait_for_a_missing_topic():
    (watcher,) = arrivals_of(PIPELINE, Arrivals()).watchers
    source = ArrivalsTrigger(**watcher.trigger.serialize()[1]).arriving.source
    stable = {"shop.public.orders": {0: 5}, "shop.public.other": {0: 1}}
    assert _end_offsets(source, stable) == ({("shop.public.orders", 0): 5}, None)


def test_validate_lists_each_route(monkeypatch, capsys):
    monkeypatch.setattr(validate, "read_specs", lambda: ({"mirror": PIPELINE}, []))
    validate.validate_specs()
    orders, customers = capsys.readouterr().out.splitlines()
    assert orders == "mirror: shop.public.orders → columns by name → shop.orders"
    assert customers.endswith("with_history over pyarrow.Table → shop.customers, shop.customer_changes")
