"""Short sequences that once gave wrong rows or reports, and a few random ones."""

from dataclasses import replace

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
from .steps import COMPLETE, INCOMPLETE, Operator

ANN, BOB = Order("a", "ann"), Order("b", "bob")
BOTH, ERASE = ("load", ANN, BOB), ("erase_customer", "ann")
DELETE, OVERFLOWING = ("load", Order("a", kind=TOMBSTONE, published=2)), ("load", ANN._replace(amount=OVERFLOW), BOB)
WIDEN, RENAME = ("change", {"is_wide": True}), ("change", {"column": "customer", "fields": ("customer",)})
ADD, ACCEPT = ("add_sink", "latest_2"), ("accept_gap", "latest_2")
PLAIN, ROUTED = Code(tombstones=True), Code((APPEND, UPSERT, REFUNDS), routed=True)
KEYED = Code((APPEND, UPSERT, FIRST, BY_CUSTOMER, BY_DAY, TOTALS))
DAYS = ("load", ANN, ANN._replace(paid=1), BOB._replace(paid=1), ANN._replace(paid=2))
FEE, RATE = ("change", {"transform": "fee"}), ("change", {"rate": 2})
REFUND = ANN._replace(topic=REFUNDS)
EXPIRED = [BOTH, ("load", ANN._replace(amount=2)), ("expire",), ("merge_deltas",)]
BY_SINK = [("erase_from_sink", *each) for each in ((UPSERT, "a"), (FIRST, "a"), (BY_CUSTOMER, "ann"), (APPEND, "ann"))]

SEQUENCES = {
    "every day in turn": (KEYED, [DAYS, FEE, ("replay_day", 0), RATE, ("backfill", 1, 2)], COMPLETE),
    "erasure during a dated replay": (KEYED, [DAYS, RATE, ("erase_customer", "bob", 1)], COMPLETE),
    "overlapping backfills": (KEYED, [DAYS, RATE, ("overlap_backfills", (0,), (2,))], COMPLETE),
    "backfill after a cancelled one": (KEYED, [DAYS, RATE, ("overlap_backfills", (0, 1, 2), (1,), 0)], COMPLETE),
    "backfill before a cancelled one": (KEYED, [DAYS, RATE, ("overlap_backfills", (1,), (0, 1, 2), 1)], COMPLETE),
    "day on which a released record was published": (
        PLAIN,
        [
            ("load", ANN._replace(amount=OVERFLOW, published=2), BOB),
            WIDEN,
            ("release_letters", 1),
            RATE,
            ("backfill", 2),
        ],
        COMPLETE,
    ),
    "required field": (PLAIN, [BOTH, ("change", {"region": "string not null"}), ERASE], COMPLETE),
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
    "swapped and renamed CSV column": (
        Code(csv=True, reads_seller=True),
        [("load", Order("b", seller="ann")), ("change", {"reads_seller": False}), RENAME, ("replay_stale",)],
        INCOMPLETE,
    ),
    "corrected lookup": (PLAIN, [*EXPIRED, ("change", {"rate": 2}), ("backfill", 0)], INCOMPLETE),
    "release into a new sink": (PLAIN, [OVERFLOWING, DELETE, WIDEN, ADD, ("release_letters", 1)], COMPLETE),
    "voided load into a new sink": (PLAIN, [("void", ANN), DELETE, ADD, ("replay_one", 1)], COMPLETE),
    "removed column": (PLAIN, [BOTH, ("change", {"has_coupon": False}), ERASE], COMPLETE),
    "removed column and a release": (
        PLAIN,
        [OVERFLOWING, WIDEN, ("change", {"has_coupon": False}), ("release_letters", 1), ERASE],
        COMPLETE,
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
    "other format and a reloaded route": (ROUTED, [DAYS, WIDEN, ("reload_route", False), ("backfill", 1)], COMPLETE),
    "removed route": (ROUTED, [("load", ANN, REFUND), ("remove_route",), ERASE], COMPLETE),
    "postponed reload": (
        ROUTED,
        [BOTH, ("reload_route", True), ("load", REFUND), ("reload_route", False), ("replay_stale",)],
        COMPLETE,
    ),
}
"""The first code version, the steps, and the outcome of the last step."""


@pytest.mark.slow
def test_corrections_change_only_the_selected_records(postgres):
    # Ann's second order is only in a row chunk until the erasure of Bob's uncovers it.
    steps = [(*DAYS[:-2], Order("a", "bob", paid=2)), FEE, ("backfill", 0), RATE, ("erase_customer", "bob")]
    with Operator(postgres.ledger_url, KEYED) as operator:
        assert [operator.perform(*step) for step in steps][:-1] == [COMPLETE] * 4, "\n".join(operator.trace)
        assert {(row.offset, row.amount) for row in operator.now.rows[UPSERT]} == {(1, 1)}
        assert operator.now.stale == {1} and operator.verify() == []


@pytest.mark.slow
def test_batch_can_be_corrected_in_part(postgres):
    loads = ("load_several", (ANN, ANN._replace(paid=1)), (BOB,), (ANN._replace(amount=2), BOB._replace(paid=1)))
    with Operator(postgres.ledger_url, replace(KEYED, copies_appends=False)) as operator:
        steps = [loads, FEE, ("replay_range", 1, 3), RATE, ("backfill", 1), ("erase_customer", "bob")]
        assert [operator.perform(*step) for step in steps] == [COMPLETE] * 6, "\n".join(operator.trace)
        assert operator.compared["followers"] == 2 and operator.verify() == []


@pytest.mark.all
def test_erasure_reads_each_record_with_the_format_of_its_result(postgres):
    corrected, outdated = Order("a", topic=REFUNDS, seller="ann"), Order("b", seller="ann", paid=1)
    with Operator(postgres.ledger_url, replace(ROUTED, reads_seller=True)) as operator:
        operator.perform("load", corrected, outdated, BOB._replace(seller="bob"))
        operator.perform("reload_route", False)
        operator.perform("change", {"reads_seller": False})
        assert operator.perform("backfill", 0) == COMPLETE
        operator.perform(*ERASE)
        assert operator.history.erased == {1}


@pytest.mark.all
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
