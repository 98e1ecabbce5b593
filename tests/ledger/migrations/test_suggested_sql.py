"""The SQL that `migrate` suggests for an existing table runs as printed, also with reserved and mixed-case names."""

import re

import psycopg
import pytest

from ratchet import Append, Json, Pipeline, Topic
from ratchet.errors import NotMigrated
from ratchet.operate.migrate import migrate

pytestmark = pytest.mark.slow


@pytest.mark.all(except_first=True)
@pytest.mark.parametrize(
    ("existing", "renamed"),
    [("other int", {}), ('"userId" bigint', {}), ('"userId" int not null', {}), ('"group" int', {"userId": "group"})],
)
def test_suggested_statements_fix_the_table(ledger_url, existing, renamed):
    sink = Append("order", columns="userId int", existing=True, renamed=renamed)
    spec = Pipeline(name="orders", source=Topic("orders", value=Json("userId int")), sinks=[sink])
    with psycopg.connect(ledger_url, autocommit=True) as conn:
        metadata = "_txid bigint, _topic text, _partition int, _offset bigint, _n int"
        conn.execute(f'create table "order" ({existing}, {metadata})')
        conn.execute('create index on "order" (_txid)')
        with pytest.raises(NotMigrated) as caught:
            migrate(ledger_url, [spec])
        conn.execute(re.search(r"ALTER TABLE .*?(?=[,.] )", str(caught.value))[0])
        migrate(ledger_url, [spec])
