"""The doctor's remedy hides uncommitted rows from a reader's functions, and a barrier survives migrations."""

import psycopg
import pytest

from ratchet import Append, Json, Pipeline, Topic
from ratchet.operate.doctor.views import check_views
from tests.ledger.replays.test_backfills import Runs

NOTICE = """
create function notice(bigint) returns boolean language plpgsql cost 0.001
as 'begin raise notice ''%'', $1; return true; end'
"""


def declare(columns):
    return Pipeline(name="sales", source=Topic("t", value=Json(columns)), sinks=[Append("sales", columns=columns)])


def observed(box, view="sales"):
    values = []
    with psycopg.connect(box.url) as conn:
        conn.add_notice_handler(lambda notice: values.append(int(notice.message_primary)))
        conn.execute(f"select from {view} where notice(v)")  # noqa: S608
    return sorted(values)


@pytest.mark.all
@pytest.mark.parametrize("grant", ["select on sales to public", "select (v) on sales to pg_monitor"])
def test_barrier(postgres, grant):
    with Runs(declare("v int"), postgres.ledger_url, setup=NOTICE) as box:
        box.commit([{"v": 1}])
        box._append([{"v": 2}])
        box.process(box.runner("uncommitted").begin())
        assert [each.severity for each in check_views(box._ledger)] == ["ok"]
        box.query(f"grant {grant}")
        (finding,) = check_views(box._ledger)
        assert f"{grant.split()[-1]} can observe" in finding.what and observed(box) == [1, 2]
        box.query(finding.remedy.split("`")[1])
        assert observed(box, "sales_restricted") == [1]
        box.query("drop view sales_restricted; alter view sales set (security_barrier)")
        assert observed(box) == [1]
        box.commit()
        for columns in ("v int, added int", "v bigint, added int"):
            box.deploy(declare(columns))
            assert [each.severity for each in check_views(box._ledger)] == ["ok"]
