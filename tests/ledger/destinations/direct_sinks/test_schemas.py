"""`migrate` refuses the changes that a direct sink's table would refuse in the next run."""

from dataclasses import replace

import pytest
from pyiceberg.types import LongType

from ratchet.errors import NotMigrated
from ratchet.operate.migrate import migrate
from tests.ledger.destinations.direct import DirectPipeline

COLUMNS = "a int, b string, s struct<x: int>"
WIDER = "a bigint, b string, s struct<x: int>"


def migrate_to(pipeline: DirectPipeline, columns: str, *, connected: bool = True, **options):
    opener = (lambda _: pipeline.opens) if connected else None
    return migrate(pipeline.ledger.url, [replace(pipeline, columns=columns).spec], opener=opener, **options)


@pytest.mark.all
@pytest.mark.parametrize(
    "home", ["delta", *(pytest.param(kind, marks=pytest.mark.all) for kind in ("files", "iceberg"))], indirect=True
)
def test_a_changed_type_is_refused(pipeline: DirectPipeline):
    for pipeline.columns in (COLUMNS, "a int, b string"):
        pipeline.migrate().run()
    changes = {WIDER: "a", "a int, s struct<x: int, y: int>": "s", "a int, B string": "b"}
    for connected in (True, False):
        for columns, name in changes.items():
            with pytest.raises(NotMigrated, match=rf"column {name}\b") as refusal:
                migrate_to(pipeline, columns, connected=connected, dry_run=connected)
            assert refusal.value.done.sinks == ()
        migrate_to(pipeline, f"{COLUMNS}, added date", connected=connected)
    assert "added" not in pipeline.home.table().column_names
    pipeline.assert_exact()


@pytest.mark.all
@pytest.mark.parametrize("home", ["files"], indirect=True)
def test_other_partitions_are_refused(pipeline: DirectPipeline):
    pipeline.run()
    with pytest.raises(NotMigrated, match="partitioned by nothing, not by b"):
        replace(pipeline, options={"partition_by": "b"}).migrate()


@pytest.mark.all
@pytest.mark.parametrize("home", ["iceberg"], indirect=True)
def test_type_widened_by_the_owner_is_accepted(pipeline: DirectPipeline):
    pipeline.columns = COLUMNS
    pipeline.migrate().run()
    pipeline.home.loaded().update_schema().update_column("a", LongType()).commit()
    with pytest.raises(NotMigrated, match="where it can read that table"):
        migrate_to(pipeline, WIDER, connected=False)
    migrate_to(pipeline, WIDER)
    pipeline.columns = WIDER
    pipeline.run()
    migrate_to(pipeline, WIDER, connected=False)
    pipeline.assert_exact()
