"""The documented way to widen a column, for each destination, with an undelivered commit and a prepared transaction."""

import pytest

from .machine import APPLIED, REFUSED, perform
from .servers import started
from .specs import DESTINATIONS
from .steps import Operator

pytestmark = pytest.mark.all
STORE, COMMIT = "store_00", ("commit_records", (2, 2, 2))
CASES = [
    (sink, name) for name, kind in DESTINATIONS.items() for sink in ("Append", "Upsert by order") if sink in kind.sinks
]


@pytest.fixture(scope="module")
def servers():
    with started(mariadb=True, kafka=True) as running:
        yield running


@pytest.mark.parametrize(("sink", "destination"), CASES)
def test_destination_follows_a_widened_column(servers, sink, destination):
    with Operator(servers) as operator:

        def apply(*steps):
            for step in steps:
                assert perform(operator, *step) == APPLIED, operator.trace[-2:]

        apply(("deploy", [(sink, destination)]), COMMIT)
        assert perform(operator, "widen_sinks") == REFUSED
        apply(("detach", STORE), COMMIT, ("die_before_commit", (2, 2, 2)), ("widen_sinks",))
        if not destination.startswith(("Kafka", "Custom")):
            operator.suspects.add(STORE)
            assert perform(operator, "attach", STORE) == REFUSED, "the old type would round or mix values"
        apply(("widen_store", STORE), COMMIT)
        assert not operator.verify(())
