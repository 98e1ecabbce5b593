"""Two pipelines on one Spark Connect server cache a lookup file, and stamp their rows with Spark's clock."""

import re
from datetime import UTC, datetime
from functools import partial

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from tests.until import until

from .deployment import DAYS

pytestmark = [pytest.mark.all, pytest.mark.timeout(1800)]


def stamps(pipeline):
    rows = pipeline.query(f"select id, ingested_at from {pipeline.name}_rows")  # noqa: S608
    return {row.id: round(row.ingested_at.timestamp() * 10**6) for row in rows}


def test_changed_file_reaches_loads_and_a_backfill(deployed, holds):
    def set_rate(rate):
        pq.write_table(pa.table({"rate": [rate]}), holds / "rates.parquet")

    set_rate(1)
    pipelines = [deployed("sales"), deployed("costs")]
    for rate, day in ((1, DAYS[0]), (2, DAYS[1])):
        set_rate(rate)
        for pipeline in pipelines:
            pipeline.produce([pipeline.midnight(day)])
            pipeline.catch_up()
    assert [pipeline.values() for pipeline in pipelines] == [[(0, 1), (1, 4)]] * 2

    set_rate(5)
    for pipeline in pipelines:
        loaded = stamps(pipeline)
        pipeline.start_backfill(pipeline.midnight(DAYS[0]), pipeline.midnight(DAYS[0]), reprocess="completed")
        (backfill,) = until("the Backfill has a run", partial(pipeline.runs, "backfill"))
        assert pipeline.ended(backfill, 300) == "success"
        assert pipeline.values() == [(0, 5), (1, 4)] and stamps(pipeline) == loaded and loaded[0] < loaded[1]

        pipeline.rest()
        pipeline.fail(True)
        pipeline.produce([datetime.now(UTC)])
        run = pipeline.trigger()
        assert pipeline.ended(run, 300) == "failed"
        first_attempt = int(re.search(r"stamped (\d+)", pipeline.run(run)["note"])[1])
        pipeline.fail(False)
        pipeline.clear(run)
        until("the retry has committed", lambda pipeline=pipeline: len(pipeline.values()) == 3, 300)
        assert stamps(pipeline)[2] == first_attempt
