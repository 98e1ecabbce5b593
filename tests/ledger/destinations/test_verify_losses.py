"""An accepted loss excuses the rows of the lost commit, and nothing else."""

import pyarrow as pa
import pytest
from deltalake import write_deltalake

from ratchet.errors import StagedFilesUnusable
from ratchet.operate.delivery.destinations import How
from ratchet.operate.replays import release

from .direct import DirectPipeline, first

pytestmark = pytest.mark.parametrize("home", ["delta"], indirect=True)


@pytest.mark.all
@pytest.mark.parametrize("lost", ["release", pytest.param("replay", marks=pytest.mark.all)])
def test_rows_before_a_lost_revision_are_verified(pipeline: DirectPipeline, lost):
    pipeline.log.stable = {0: 10, 1: 10}
    pipeline.run(lambda partition, offset: None if offset % 4 == 1 else first(partition, offset))
    if lost == "release":
        release.ask(pipeline.ledger, pipeline.spec, None, None, "", "a test", "me")
    pipeline.decide(pipeline.prepare() if lost == "release" else pipeline.replay(1))
    pipeline.detach()
    pipeline.attach(How.FROM_HERE)
    pipeline.assert_exact()
    rows = pipeline.home.where.delta().to_pyarrow_table()
    changed = rows.set_column(0, "a", pa.repeat(7, len(rows)))
    for damaged in (pa.concat_tables([rows, rows]), rows[1:], rows[:0], changed):
        write_deltalake(pipeline.home.where.delta(), damaged, mode="overwrite")
        (fault,) = pipeline.faults()
        assert "transaction 1 " in fault and "accepted loss does not explain" in fault


@pytest.mark.all
def test_lost_replay_covers_the_superseded_commit(pipeline: DirectPipeline):
    pipeline.run()
    pipeline.decide(pipeline.prepare())
    pipeline.detach()
    before = pipeline.home.data_files()
    pipeline.commit(pipeline.replay(2))
    pipeline.home.delete(min(pipeline.home.data_files() - before))
    with pytest.raises(StagedFilesUnusable):
        pipeline.attach()
    pipeline.attach(How.FROM_HERE)
    pipeline.assert_exact()
