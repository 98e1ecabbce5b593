"""Files and Delta Lake on Azurite. Rows are read back through the Azure SDK, and Delta tables with DuckDB."""

# ruff: noqa: F401, F811

import json
from functools import cache
from importlib.resources import files
from pathlib import Path
from tempfile import TemporaryDirectory

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from ratchet import Append, DeltaLake, Files, Upsert
from ratchet.destinations.storage.store import ObjectStore
from ratchet.destinations.storage.volume import Bucket
from ratchet.operate.doctor.destinations import checks
from ratchet.operate.verify import verify
from ratchet.testing import Endpoint
from tests.ledger.conftest import ratchet
from tests.ledger.destinations.conformance import Case, Conformance
from tests.ledger.destinations.conftest import bare, log, pipeline
from tests.ledger.destinations.delta import test_paths as paths
from tests.ledger.destinations.direct import DeltaHome, DirectPipeline, FilesHome
from tests.ledger.destinations.direct_sinks import test_erasures as erasures
from tests.ledger.destinations.direct_sinks import test_losses as losses
from tests.ledger.destinations.direct_sinks import test_writes as writes
from tests.ledger.destinations.direct_sinks.test_erasures import erase
from tests.ledger.destinations.lake_tables import test_upkeep as upkeep
from tests.ledger.destinations.lake_tables.test_upkeep import command
from tests.ledger.destinations.spark_log import compact_like_spark
from tests.participants.readers import tuples
from tests.participants.test_verify_contents import ID, SIMPLE, compared, damaged, orders, spec_of, unchecked

pytestmark = pytest.mark.all
delta_only = pytest.mark.parametrize("home", ["delta"], indirect=True)


@cache
def delta_reader():
    connection = duckdb.connect(config={"autoinstall_known_extensions": False, "threads": 1})
    folder = files("duckdb_extension_delta") / "extensions" / f"v{duckdb.__version__}"
    connection.load_extension(f"{folder}/delta.duckdb_extension")
    return connection


class AzureDeltaHome(DeltaHome):
    def table(self) -> pa.Table:
        with TemporaryDirectory() as directory:
            self.where.bucket.download(self.where.key, Path(directory))
            return pa.table(delta_reader().sql(f"from delta_scan('{directory}')"))


@pytest.fixture(params=["files", "delta"])
def home(request, bucket):
    return {"files": FilesHome, "delta": AzureDeltaHome}[request.param](bucket.where())


def rewrite(bucket, key, change):
    table, output = pq.read_table(pa.BufferReader(bucket.ask("GET", key).content)), pa.BufferOutputStream()
    pq.write_table(change(table), output)
    bucket.ask("PUT", key, output.getvalue().to_pybytes())


class TestConformance(Conformance):
    @pytest.fixture
    def case(self, home, bucket):
        is_delta = isinstance(home, DeltaHome)

        def rows(names):
            foreign = [bucket.ask("GET", key).json() for key in home.stored() if key.endswith("/own.json")]
            return [tuple(row[name] for name in names) for row in (*home.table().to_pylist(), *foreign)]

        def fill(row):
            if is_delta:
                home.where.write(pa.Table.from_pylist([row]))
            else:
                bucket.ask("PUT", f"{home.where.key}/own.json", json.dumps(row).encode())

        return Case(home.declared(), home.by, rows, is_delta, fill=fill, remove=lambda: bucket.empty(home.where.key))


@pytest.mark.parametrize(
    "scenario",
    [
        writes.test_only_the_voted_attempts_are_published,
        writes.test_maintenance_publishes_for_a_dead_task,
        writes.test_concurrent_slices_set_up_the_table_once,
        losses.test_files_lost_after_commit_can_be_replayed,
    ],
)
def test_direct_writes(pipeline, scenario):
    scenario(pipeline)


@pytest.mark.parametrize("home", ["files"], indirect=True)
def test_sweep(pipeline):
    losses.test_staging_is_swept_only_for_finished_epochs(pipeline)


def test_replay_of_encoded_partitions(bare, log, home):
    pipeline = DirectPipeline(bare, log, home, options={"partition_by": "b"}).migrate()
    pipeline.run(paths.named)
    pipeline.run(paths.named)
    if isinstance(home, DeltaHome):
        compact_like_spark(home.where.name, home.where.options)
    paths.replay(pipeline, 1)
    pipeline.assert_exact()


@delta_only
def test_optimize(pipeline, home, command):
    upkeep.test_dry_run_upkeep_and_repetition(pipeline, home, command)


@delta_only
def test_doctor_reports_a_backlog(pipeline, monkeypatch):
    upkeep.test_doctor_reports_a_backlog(pipeline, monkeypatch)


def test_doctor_reports_an_expired_token(pipeline, home, bucket):
    def findings():
        return repr([list(each.look()) for each in checks(pipeline.ledger, [pipeline.spec], lambda _: pipeline.opens)])

    pipeline.run()
    assert "403 Forbidden" not in findings()
    home.by = bucket.where(bucket.sas(hours=-1)).by
    assert "403 Forbidden" in findings() and "sig=" not in findings()


def test_erase(pipeline, home, bucket, erase, monkeypatch):
    def delete(_, value):
        for key in home.data_files():
            rewrite(bucket, key, lambda table: table.filter([a != value for a in table["a"].to_pylist()]))

    if isinstance(home, FilesHome):
        monkeypatch.setattr(erasures, "delete", delete)
    erasures.test_deletion_is_verified_and_never_replayed(pipeline, erase)


@pytest.mark.parametrize("login", ["connection_string", "sas_token"])
def test_verify_contents(sandbox, bucket, login):
    def at(kind, name):
        return kind(f"{bucket.url}/{name}", store="lakes", partition_by="who")

    columns = f"{ID}, {SIMPLE}"
    spec = spec_of(
        Append("sent", columns=columns, to=[at(Files, "a"), at(DeltaLake, "b")]),
        Upsert("latest", key=ID, columns=f"v int, {SIMPLE}", order="v", to=at(DeltaLake, "c")),
        Append("files", columns=columns, into=at(Files, "d")),
        Append("delta", columns=columns, into=at(DeltaLake, "e")),
        on_bad_row="dead_letter",
    )
    secret = bucket.connection_string if login == "connection_string" else f"{bucket.endpoint}?{bucket.sas()}"
    box = sandbox(spec, deliver=True, endpoints={"lakes": Endpoint("", extra={login: secret})})
    box.commit(orders(1, 2))
    box.commit([*orders(3), {"id": 4, "v": 0, "who": "Acme Inc."}])
    box.replay(1, orders(1, 2, cents=50))
    assert "ends with a dot" in tuples(box, "select error from ratchet.dead_letters")[0][0]

    def all_checks():
        return [*compared(box), *verify(box._ledger, spec, opens=box._open)]

    assert damaged(intact := all_checks()) == [] and unchecked(intact) == ""
    for key in bucket.keys():
        if "%203/" in key:
            rewrite(bucket, key, lambda table: table.set_column(0, "id", pa.array([9])))
    assert damaged(all_checks()) == [[2]] * 5


def test_large_copy_and_missing_objects(bucket):
    where, content = bucket.where(), bytes(range(251)) * 25_000
    volume = Bucket(ObjectStore.at(where.name, where.by))
    volume.put("a", content)
    volume.copy("a", "b")
    volume.remove(["missing", "a"])
    assert bucket.keys() == [f"{where.key}/b"] and bucket.ask("GET", f"{where.key}/b").content == content
