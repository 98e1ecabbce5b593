"""Short sequences that once gave wrong rows or reports, and a few random ones."""

import pytest

from ratchet.spec.code import imports_of
from tests.operations.servers import Servers

from .reference import (
    APPEND,
    BY_CUSTOMER,
    BY_DAY,
    CANCELLATION,
    FIRST,
    OVERFLOW,
    REFUNDS,
    TOMBSTONE,
    TOTALS,
    UPSERT,
    Code,
    Order,
)
from .sequences import finish, run_sequence
from .steps import COMPLETE, INCOMPLETE, REFUSED, Operator

ANN, BOB = Order("a", "ann"), Order("b", "bob")
BOTH, ERASE = ("load", ANN, BOB), ("erase_customer", "ann")
DELETE, OVERFLOWING = ("load", Order("a", kind=TOMBSTONE, published=2)), ("load", ANN._replace(amount=OVERFLOW), BOB)
WIDEN, RENAME = ("change", {"is_wide": True}), ("change", {"column": "customer", "fields": ("customer",)})
ADD, ACCEPT = ("add_sink", "latest_2"), ("accept_gap", "latest_2")
PLAIN, ROUTED = Code(tombstones=True), Code((APPEND, UPSERT, REFUNDS), routed=True)
KEYED = Code((APPEND, UPSERT, FIRST, BY_CUSTOMER, BY_DAY, TOTALS))
REFUND = ANN._replace(topic=REFUNDS)
EXPIRED = [BOTH, ("load", ANN._replace(amount=2)), ("expire",), ("merge_deltas",)]
BY_SINK = [("erase_from_sink", *each) for each in ((UPSERT, "a"), (FIRST, "a"), (BY_CUSTOMER, "ann"), (APPEND, "ann"))]

SEQUENCES = {
    "changed dates": (
        KEYED,
        [("load", ANN, BOB._replace(paid=1)), ("change", {"transform": "fee_on_one_day"}), ("backfill", 0)],
        COMPLETE,
    ),
    "required field": (PLAIN, [BOTH, ("change", {"region": "string not null"}), ERASE], INCOMPLETE),
    "expired records": (KEYED, [*EXPIRED, ERASE, ERASE], INCOMPLETE),
    "erasure by key": (KEYED, [*EXPIRED, ERASE, *BY_SINK, ERASE], COMPLETE),
    "sink starts today": (PLAIN, [BOTH, DELETE, ADD, ACCEPT, ("backfill", 0)], COMPLETE),
    "renamed column": (PLAIN, [("load", ANN), RENAME, ("load", ANN._replace(buyer_field="customer")), ERASE], COMPLETE),
    "late dead letter": (
        PLAIN,
        [("load", ANN._replace(amount=OVERFLOW, published=2)), WIDEN, ("backfill", 0)],
        COMPLETE,
    ),
    "unfinished erasure": (PLAIN, [BOTH, DELETE, (*ERASE, "cancelled")], INCOMPLETE),
    "reused key": (PLAIN, [BOTH, ("load", ANN._replace(kind=CANCELLATION), ANN), (*ERASE, "cancelled")], INCOMPLETE),
    "deleted and reused key": (
        PLAIN,
        [BOTH, ("load", Order("b", "ann", kind=CANCELLATION), Order("b", "ann")), ERASE],
        INCOMPLETE,
    ),
    "corrected field": (
        Code(reads_seller=True),
        [("load", ANN, Order("b", seller="ann")), ("change", {"reads_seller": False}), ("replay_stale", True), ERASE],
        COMPLETE,
    ),
    "corrected lookup": (PLAIN, [*EXPIRED, ("change", {"rate": 2}), ("backfill", 0)], INCOMPLETE),
    "release into a new sink": (PLAIN, [OVERFLOWING, DELETE, WIDEN, ADD, ("release_letters", 1)], COMPLETE),
    "voided load into a new sink": (PLAIN, [("void", ANN), DELETE, ADD, ("replay_one", 1)], COMPLETE),
    "removed column": (PLAIN, [BOTH, ("change", {"has_coupon": False}), ERASE], REFUSED),
    "removed column and a release": (
        PLAIN,
        [OVERFLOWING, WIDEN, ("change", {"has_coupon": False}), ("release_letters", 1), ERASE],
        REFUSED,
    ),
    "release after a rename": (PLAIN, [OVERFLOWING, WIDEN, RENAME, ("release_letters", 1)], INCOMPLETE),
    "cancellation of another's order": (
        PLAIN,
        [("load", BOB, Order("b", "ann", kind=CANCELLATION)), ERASE],
        INCOMPLETE,
    ),
    "swapped CSV names": (Code(csv=True), [BOTH, ("change", {"reads_seller": True}), ("replay_stale",)], INCOMPLETE),
    "swapped CSV times": (
        Code(csv=True, reads_shipped=True),
        [("load", ANN._replace(shipped=2)), ("change", {"reads_shipped": False}), ("backfill", 0)],
        COMPLETE,
    ),
    "expired records of another time field": (
        PLAIN,
        [("load", ANN._replace(shipped=2)), BOTH, ("expire",), ("change", {"reads_shipped": True}), ("backfill", 2)],
        INCOMPLETE,
    ),
    "removed route": (ROUTED, [("load", ANN, REFUND), ("remove_route",), ERASE], COMPLETE),
    "postponed reload": (
        ROUTED,
        [BOTH, ("reload_route", True), ("load", REFUND), ("reload_route", False), ("replay_stale",)],
        COMPLETE,
    ),
}
"""The first code version, the steps, and the outcome of the last step."""


@pytest.mark.all(except_first=True)
@pytest.mark.parametrize("name", SEQUENCES)
def test_last_step_has_its_outcome(postgres, name):
    code, steps, expected = SEQUENCES[name]
    with Operator(postgres.ledger_url, code) as operator:
        outcomes = [operator.perform(*step) for step in steps]
        assert outcomes[-1] == expected, "\n".join(operator.trace)
        finish(operator)


@pytest.mark.all
@pytest.mark.parametrize("seed", [4, 1, 3])
def test_random_sequence_keeps_the_promises(postgres, tmp_path, seed):
    result = run_sequence(Servers(tmp_path, postgres.ledger_url), 20, seed)
    assert not result.failure, str(result)


@pytest.mark.parametrize("module", ["assertions", "history", "reference"])
def test_assertions_import_no_product_code(module):
    assert not [name for name in imports_of(f"{__package__}.{module}") if name.startswith("ratchet")]
