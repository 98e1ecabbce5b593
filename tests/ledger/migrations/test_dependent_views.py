import pytest

from ratchet import Append, Json, Pipeline, Topic
from ratchet.errors import NotMigrated
from ratchet.testing import Sandbox

VIEWS = """
create view "Towns 100%" with (security_barrier) as select town collate "C" from rows where town like 'U%';
create view nested as select upper(town) as town from "Towns 100%";
create view total with (security_invoker) as select count(*) from rows;
grant select on total to public;
create view amounts as select town from rows where amount > 0;
"""
CATALOG = """
select oid, reloptions, relacl::text, pg_get_viewdef(oid) from pg_class
where relname in ('Towns 100%', 'nested', 'total') order by oid
"""


def declare(amount):
    columns = f"town string, amount {amount}"
    return Pipeline(name="p", source=Topic("t", value=Json(columns)), sinks=[Append("rows", columns=columns)])


@pytest.mark.slow
def test_widening_keeps_views_of_other_columns(postgres):
    with Sandbox(declare("decimal(4,2)"), postgres.ledger_url) as box:
        box.commit([{"town": "Bonn", "amount": 1}, {"town": "Ulm", "amount": 1000}])
        box.query(VIEWS)
        before = box.query(CATALOG)
        with pytest.raises(NotMigrated, match=r"because view amounts depends on it\. Drop"):
            box.deploy(declare("decimal(8,2)"))
        box.query("drop view amounts")
        box.deploy(declare("decimal(8,2)"))
        box.release(1)
        assert box.query(CATALOG) == before
        assert box.query("select * from nested, total") == [{"town": "ULM", "count": 2}]
