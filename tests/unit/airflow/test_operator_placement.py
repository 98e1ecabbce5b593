"""ratchet's operators refuse a DAG or task group in which they cannot work."""

import pytest
from airflow.sdk import DAG, TaskGroup
from airflow.sdk.exceptions import AirflowFailException

from ratchet.airflow.begin import BeginOperator
from ratchet.airflow.commit import CommitOperator
from ratchet.airflow.process import ProcessOperator
from ratchet.airflow.settle import SettleOperator
from ratchet.errors import SpecError

OPERATORS = {
    "begin": lambda: BeginOperator(task_id="begin", pipeline="orders"),
    "process": lambda: ProcessOperator(task_id="process", pipeline="orders", item={}),
    "commit": lambda: CommitOperator(task_id="commit", pipeline="orders"),
    "settle": lambda: SettleOperator(task_id="settle", pipeline="orders"),
}


@pytest.mark.parametrize("name", OPERATORS)
def test_a_foreign_dag_is_refused_with_the_alternative(name):
    with DAG("nightly"), pytest.raises(SpecError, match="not in DAG 'nightly'.*x-ratchet://orders/sinks/"):
        OPERATORS[name]()


@pytest.mark.parametrize("name", ["begin", "commit"])
def test_a_task_group_is_refused_only_if_it_changes_the_task_id(name):
    with DAG("orders"), TaskGroup("load"), pytest.raises(SpecError, match=f"not 'load.{name}'"):
        OPERATORS[name]()
    with DAG("orders"), TaskGroup("load", prefix_group_id=False):
        assert OPERATORS[name]().task_id == name


def test_an_operator_added_to_a_foreign_dag_later_fails_before_it_runs():
    begin = OPERATORS["begin"]()
    DAG("nightly").add_task(begin)
    with pytest.raises(AirflowFailException, match="not in DAG 'nightly'"):
        begin.pre_execute({})
