"""Released migrations are frozen, and a new revision file is all that a schema change needs."""

import os
import shutil
import subprocess
import sys
from hashlib import sha256
from pathlib import Path

import psycopg
import pytest
from alembic.script import ScriptDirectory

from ratchet.errors import NotMigrated
from ratchet.features.commits import commit
from ratchet.features.retention.compact import compact
from ratchet.ledger import migrations
from ratchet.ledger.connection import Ledger
from ratchet.ledger.work import Run
from ratchet.operate.migrate import migrate
from ratchet.protocol.claims import settle
from tests.ledger.running import here
from tests.ledger.staging import SPEC, Log, a_try, prepare, start
from tests.until import until
from tests.upgrade import releases

from .conftest import Database
from .test_conversion import CATALOG, data

MIGRATIONS = Path(migrations.__file__).parent
FROZEN = {
    "0001_ledger.py": "080ea31b361b2702f5c8d5820be27ddbe1c52cff711b0d76c9e2226629c216a5",
    "0001_ledger.sql": "eacc16a92116d25a6201df588c3bdcf687f6f5807303b3173aa0e84c5c3eada3",
    "0002_decoder_version.py": "92adcbd6b1fc12a028602af31d6293c84db26c23a1830a640b9ee27740d3c7c8",
    "0003_row_limits.py": "437aa85f06366acc161aca681c7ebb70c9ab51a62e1802a45cd1c279f78b8435",
    "0004_refusals.py": "f93dfcf441781c16d50f6d27d96a33e7be230fdcf0dd9c6d1215898654cc56a0",
    "0005_spark_cores.py": "694d494b86840f9e56ce488cfdca68ed9f95afb57ff8b14e3dc2bb2eceac6c6b",
    "0006_direct_writes.py": "0594be3a14a9280b18384e6f94d79a9a540300ac12abc2dbe4841cbdd8be30b3",
    "0007_destination_checks.py": "aa602358bb10c3d73ef154a27b0e432dc3ade8eff8cc21593a259d4d3bd45ad9",
    "0008_backfills.py": "de29322e29d2d1a3ffb85516227f2fdabb218212fd93e52523296fb1dcf26174",
    "0009_chunks.py": "76417737fae721d458e312f1664f8c9cd4bff2e3fa3826481c707b6f61fc3dc0",
    "0010_periods.py": "868d9f425a46c7e5fc58e6f9206cd090bfd4722dc212fd8d19c0c57738b52910",
    "0011_routes.py": "50f4061f545c993721479c7df1503dc3d99f2ebf7d5eaa123c0b8ac7328e173d",
    "0012_replay_losses.py": "863b95e16a2114db647ba03ca9538110d977aa8dfea24114112041c3666ff4ec",
    "0013_key_exemptions.py": "35afbd03446a716addaad42ec506a9ae6b750b60f935f638a426b0a87f91a94f",
    "0014_gaps.py": "da525be2345b6dbdb123a15935affa46f206c35ba6e18449f07be50e83700b11",
    "0015_destination_gaps.py": "8747c81f2646fcf328d42b044e146f90203f36b87e1b36937743d430c89a6115",
    "0016_roles.py": "552544c9c4296afc655758d75f36534218bebddb9962ba370c48dfcbe27d16f8",
    "0017_kept_records.py": "5006586bfa483a34adb9ab5dcc5ea7e99a8813b18729e0b36dcf6a829c352c85",
    "0018_kept_schemas.py": "375ea7988141bb13fcab01179e981ea918cd79ad98b5a80d392784e0ac585812",
    "0019_event_ranges.py": "ac62997e8a042383864b289ef4376fc43a63a0af30c2bb50401fe8984cd53aba",
    "0020_kept_copies.py": "a33d05257a0443a0cf04cb0f4fd334bfc871d71700d7c732be5730acee12909c",
    "0021_record_erasures.py": "f8ecc7b36600f6c18c6f3ac8e6bb30262259b5fbbce645007160c6ef65b9d42b",
    "0022_sightings.py": "34550562db7e91d506a5400a2b883c2dd539cb5e3324283eeb961dd67083696b",
    "0023_period_calendars.py": "4774273fa2baaf990f4e61a512c3d460a02b2c947f6702685d8f3a09b23aa49b",
    "0024_sink_starts.py": "8e03ba6aae70d040fbf5591b755608bae56525ef13716f9fe33a4aff2d738579",
    "0025_identity.py": "222085496a2264f82da7744ce618f77769a6e10dbf6351f18a777fd44b3ba89e",
    "0026_corrections.py": "4cb85ad0097ac4c8f73b451bfe6988ae037c0132eb06b1c2db8d68c0610e9848",
    "0027_change_cursor.py": "474adfa96239508a61f887fc243e06b6d6ab577c634b3cb4c24e298d5ff31182",
    "0028_pending_upgrades.py": "78360dbe24cd152aa8fa7d8bfaed0db66dbb52e75fb282bfe663ce8e13c68686",
    "0029_field_history.py": "03b564b53cdd6b92a3ca2ecbdbf9d8f2a3cadcab13e94e088338802d6a378ef1",
    "0030_change_tables.py": "eb3cf314a5308c00c3c54a05898b0a476b9d510f3d3b9e8470dab3aa844922b2",
    "0031_exact_corrections.py": "2284ca837b5b7c93b844f048e7f1d91b8d0e2e76c8f0e0d857970ba5f474011e",
    "0032_old_lake_files.py": "8fb19236b92d3c7a96aebaf4cbc574d07230949d20246f9d63ae45d5a949c2a0",
    "0033_acknowledgements.py": "9d2991cf58d07bab846a741d8a3bfd2793888518c2d085700fcdf93af929cbed",
    "0034_txn_time_columns.py": "45e2402b847f4d7539ea062748fa5925dff7523a010fa3f6e5ac350535eff002",
    "0035_field_counts.py": "af8315dd610af32d534f77a06d44ae7951007c8ac769e15ef244c05331b10c35",
    "0036_announcements.py": "9e4a45f9a1903e399a0caaa186241eab8806f2d21bc5bf4a2bbadfe02a917a73",
    "0037_lagging_copies.py": "c3873c72406a36b4391e55392397cc576295eb85a63bc14983f9100577650882",
}
EXTRA_REVISION = f"""
from alembic import op

revision = "9999_note"
down_revision = "{migrations.HEAD}"

def upgrade():
    op.execute("alter table ratchet.pipelines add note text default 'new'")
    op.execute("select pg_sleep(current_setting('test.seconds', true)::int)")
"""


@pytest.fixture(scope="module")
def newer(tmp_path_factory):
    """A source tree with one more revision than this one, and the spec RICH."""
    tree = tmp_path_factory.mktemp("newer")
    package = shutil.copytree(MIGRATIONS.parents[1], tree / "include/ratchet", ignore=shutil.ignore_patterns("web"))
    (package / "ledger/migrations/versions/9999_note.py").write_text(EXTRA_REVISION)
    specs = tree / "include/pipelines"
    specs.mkdir()
    (specs / "__init__.py").touch()
    (specs / "rich.py").write_text("from tests.upgrade.format1.scenario import RICH as PIPELINE")
    return tree


def start_migration(tree, url, **environment):
    environment |= {"RATCHET_LEDGER_URL": url, "RATCHET_PIPELINES": "pipelines"}
    environment["PYTHONPATH"] = os.pathsep.join(map(str, (tree / "include", releases.CHECKOUT)))
    command = [sys.executable, "-m", "ratchet", "migrate"]
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    return subprocess.Popen(command, cwd=tree, env=os.environ | environment, text=True, **pipes)


def test_migration_files_never_change():
    files = [file for file in (MIGRATIONS / "versions").iterdir() if file.is_file()]
    hashes = {file.name: sha256(file.read_bytes()).hexdigest() for file in files}
    assert hashes == FROZEN, "never edit a migration: add a revision, and add its hash to FROZEN"


def test_file_names_give_the_revisions_in_the_order_of_alembic():
    newest_first = [script.revision for script in ScriptDirectory(str(MIGRATIONS)).walk_revisions()]
    assert tuple(reversed(newest_first)) == migrations.REVISIONS


@pytest.mark.slow
def test_a_new_revision_waits_for_open_transactions_and_then_locks_out_the_older_version(newer, ledger_url):
    migrate(ledger_url, [SPEC])
    database = Database(ledger_url)
    with Ledger(ledger_url) as ledger:
        prepared, opened = (start(ledger, SPEC, Log(), run) for run in "ab")
        prepare(ledger, SPEC, prepared)
        before = database.query("table ratchet.transactions", None)
        with ledger.snapshot():
            process = start_migration(newer, ledger_url)
            assert "is locked by session" in process.stderr.readline()
        out, err = process.communicate()
        assert process.returncode == 0 and f"upgraded from {migrations.HEAD} to 9999_note" in out
        assert "applying revision 9999_note (1 of 1)" in err
        assert database.query("select note from ratchet.pipelines", None) == [("new",)]
        for task in (
            lambda: start(ledger, SPEC, Log(), "c"),
            lambda: a_try(ledger, opened),
            lambda: commit(ledger, SPEC, prepared.claim),
            lambda: settle(ledger, SPEC, Run("dag", "a"), succeeded=False),
            lambda: compact(ledger, SPEC),
        ):
            with pytest.raises(NotMigrated, match="9999_note, which is newer .*Upgrade ratchet"):
                task()
    environment = {"RATCHET_LEDGER_URL": ledger_url, "RATCHET_PIPELINES": "tests.ledger.pipelines"}
    for command in ("migrate", "void line 1 --reason x", "prune line --reason x", "drop line --reason x --yes"):
        status, _, err = here(command.split(), environment)
        assert status and "RAT-204" in err and "9999_note, which is newer" in err, command
    assert database.query("table ratchet.transactions", None) == before


@pytest.mark.all
def test_a_killed_migration_changes_nothing_and_can_be_repeated(newer, old):
    catalog, before = old.query(CATALOG), data(old)
    sleeping = "select from pg_stat_activity where wait_event = 'PgSleep' and datname = current_database()"
    with psycopg.connect(old.admin_url, autocommit=True) as conn:
        with start_migration(newer, old.url(), PGOPTIONS="-c test.seconds=3600") as process:
            try:
                until("the migration reaches the extra revision", lambda: conn.execute(sleeping).rowcount)
            finally:
                process.kill()
        until("the server ends the killed client's statement", lambda: not conn.execute(sleeping).rowcount)
    assert (old.query(CATALOG), data(old)) == (catalog, before)
    out, err = start_migration(newer, old.url()).communicate()
    assert "upgraded from 0001 to 9999_note" in out, err
    # The history has gained the migration's own events.
    assert set(data(old)) > set(before)
    assert "ok    history" in releases.python(newer, "-m", "ratchet", "verify", "rich", RATCHET_LEDGER_URL=old.url())
