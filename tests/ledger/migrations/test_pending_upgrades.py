"""Revision 0028 fills in what earlier releases did not store, and stops the pipelines that need a check."""

import json

import pytest
from sqlalchemy import text

from ratchet.errors import NotMigrated
from ratchet.features.commits import commit
from ratchet.ledger.transactions import read_transaction
from ratchet.operate.migrate import migrate
from ratchet.operate.verify import verify

from ..staging import SPEC, Log, a_try, prepare, start

BACK_TO_0027 = """
alter table ratchet.pipelines drop upgrade_pending, drop field_history;
alter table ratchet.slices drop field_history, drop selected;
alter table ratchet.targets drop changes;
drop table ratchet.row_chunks;
alter table ratchet.transactions drop periods, drop owners;
alter table ratchet.requests drop periods;
alter table ratchet.replays drop periods, drop constraint replays_pkey,
    add primary key (pipeline, txid), add constraint replays_in_order unique (pipeline, id);
alter table ratchet.record_erasures drop old_files;
drop table ratchet.acknowledgements;
drop table ratchet.announcements;
alter table ratchet.destinations drop lags_until;
update ratchet.alembic_version set version_num = '0027_change_cursor'
"""


def upgrade_after(ledger, statement, **values):
    """Change a ledger at revision 0027, and upgrade its schema without any spec."""
    with ledger.begin() as conn:
        conn.execute(text(statement), values)
        conn.exec_driver_sql(BACK_TO_0027)
    migrate(ledger.url, [])


def first(ledger):
    with ledger.snapshot() as conn:
        return read_transaction(conn, SPEC.name, 1)


@pytest.mark.slow(except_first=True)
@pytest.mark.parametrize("time", ["2026-03-01T23:00+00:00", "2026-03-01T12:00+00:00", "2026-03-02T11:00+00:00"])
def test_a_cutoff_gets_its_local_day(ledger, time):
    start(ledger, SPEC, Log(), "a")
    cutoff = json.dumps({"column": "at", "time": time})
    upgrade_after(ledger, "update ratchet.transactions set cutoff = cast(:cutoff as jsonb)", cutoff=cutoff)
    assert str(first(ledger).cutoff.day) == "2026-03-02"


@pytest.mark.slow(except_first=True)
@pytest.mark.parametrize(
    ("own", "assumed", "expected"),
    [(None, "m:d:e", "m:d:e"), ("own", "m:d", "own:d"), ("", ":d", ":d"), ("own:x", "m:d", "own:x"), ("o", "m", "o")],
)
def test_assumed_imports_become_the_transactions_own(ledger, own, assumed, expected):
    start(ledger, SPEC, Log(), "a")
    change = "with v as (update ratchet.code_versions set imports_hash = :assumed) "
    upgrade_after(ledger, f"{change}update ratchet.transactions set imports_hash = :own", own=own, assumed=assumed)  # noqa: S608
    assert first(ledger).imports_hash == expected


@pytest.mark.slow
@pytest.mark.parametrize(("decoder", "state"), [(3, "ABORTED"), (4, "PREPARED")])
def test_a_prepared_replay_of_a_lenient_decoders_result_is_checked_again(ledger, decoder, state):
    for clears in (0, 1):
        begun = start(ledger, SPEC, Log(), "a", clears)
        prepare(ledger, SPEC, begun)
        if not clears:
            commit(ledger, SPEC, begun.claim)
    upgrade_after(ledger, "update ratchet.transactions set decoder_version = :v where revision = 0", v=decoder)
    with ledger.snapshot() as conn:
        assert read_transaction(conn, SPEC.name, 1, 1).state == state


@pytest.mark.slow
def test_a_marked_pipeline_waits_for_a_migration_with_its_spec(ledger):
    loaded, opened = (start(ledger, SPEC, Log(), run) for run in "ab")
    prepare(ledger, SPEC, loaded)
    commit(ledger, SPEC, loaded.claim)
    upgrade_after(ledger, "update ratchet.transactions set decoder_version = 3")
    for task in (lambda: start(ledger, SPEC, Log(), "c"), lambda: a_try(ledger, opened), lambda: verify(ledger, SPEC)):
        with pytest.raises(NotMigrated, match="upgrade .*is not complete.*`ratchet migrate"):
            task()
    migrate(ledger.url, [SPEC])
    prepare(ledger, SPEC, opened)
    assert commit(ledger, SPEC, opened.claim).txids == (2,)
