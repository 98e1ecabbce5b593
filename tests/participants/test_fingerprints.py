"""A keyed delta's fingerprint sees every change of a value, and depends on no setting."""

import pytest

from ratchet import Accumulate, First, Json, Pipeline, Topic

from .near_values import COLUMNS, NAMES, two_rows

TABLES = "firsts", 'ratchet_delta."public.firsts"'
CHANGED = "{}: the delta of transaction {} is not the one that was committed"


@pytest.fixture
def box(sandbox):
    key = "id bigint not null"
    sinks = [
        First("firsts", key=key, columns=COLUMNS),
        Accumulate("totals", of="records", key=key, sum="c7 decimal(10,2)"),
    ]
    return sandbox(Pipeline(name="shop", source=Topic("t", value=Json(f"{key}, {COLUMNS}")), sinks=sinks))


@pytest.mark.all
def test_a_value_changed_in_both_delta_and_state_is_found(box):
    txids = [box.commit(two_rows(2 * number)) for number in range(len(NAMES))]
    assert box.verify() == []
    change = "update {0} t set {1} = o.{1} from {0} o where t.id = {2} and o.id = t.id + 1"
    box.query(";".join(change.format(table, name, 2 * n) for n, name in enumerate(NAMES) for table in TABLES))
    assert box.verify() == [CHANGED.format("firsts", txid) for txid in txids]


def test_negated_sums_and_values_exchanged_between_keys_are_found(box):
    box.commit(two_rows(0))
    for table in TABLES:
        box.query(f"update {table} t set c9 = o.c9 from {table} o where o.id <> t.id")  # noqa: S608
        box.query(f"update {table.replace('firsts', 'totals')} set c7_sum = -7.25")  # noqa: S608
    assert box.verify() == [CHANGED.format(sink, 1) for sink in ("firsts", "totals")]


def test_the_stored_fingerprint_survives_other_settings_and_wider_columns(box):
    box.commit(two_rows(0))
    (row,) = box.query(
        "select applied -> 'firsts' as applied, current_database() from ratchet.transactions where txid = 1"
    )
    # Ledgers store this value, so another one needs another version.
    assert (row["applied"]["fingerprint_version"], row["applied"]["fingerprint"]) == (3, "12392639851657441370")
    for setting in (
        "client_encoding = LATIN1",
        "timezone = 'Asia/Tokyo'",
        "extra_float_digits = -3",
        "bytea_output = escape",
    ):
        box.query(f"alter database {row['current_database']} set {setting}")
    for table in TABLES:
        box.query(f"alter table {table} alter c2 type bigint, alter c7 type numeric(20, 4)")
    box._ledger.engine.dispose()
    assert box.verify() == []
