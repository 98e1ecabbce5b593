"""A ledger of an earlier release upgrades while all of its tables are published."""

import psycopg
import pytest

from ratchet.operate.migrate import migrate
from tests.ledger.sinks.test_publications import CHANGE_EVERY_TABLE, PUBLISH
from tests.oldest.postgres import as_superuser

from .releases import FORMAT_1, FORMAT_2, FORMAT_3, FORMAT_4, extract, python

SPEC = """
from ratchet import Accumulate, Append, Json, Pipeline, Topic, Upsert

sinks = [
    Append("plain", columns="id bigint"),
    Upsert("latest", key="id bigint", columns="note string, v bigint", order="v"),
    Accumulate("totals", key="note string", count="n"),
]
source = Topic("t", value=Json("id bigint, note string, v bigint"))
spec = Pipeline(name="shop", source=source, transform="tests.acceptance.transforms:asked", sinks=sinks)
"""
MIGRATE = """
import sys
from ratchet.operate.migrate import migrate

migrate(sys.argv[1], [spec])
"""


@pytest.mark.all
@pytest.mark.parametrize("release", [FORMAT_1, FORMAT_2, FORMAT_3, FORMAT_4])
def test_published_tables_gain_identities(release, ledger_url, tmp_path):
    script = SPEC + (MIGRATE.replace("operate.", "") if release == FORMAT_1 else MIGRATE)
    python(extract(release, tmp_path, "include/ratchet"), "-c", script, ledger_url)
    exec(SPEC, names := {})  # noqa: S102
    with psycopg.connect(as_superuser(ledger_url), autocommit=True) as conn:
        conn.execute(PUBLISH)
        with pytest.raises(psycopg.Error, match="replica identity"):
            conn.execute(CHANGE_EVERY_TABLE)
        # Only the conversion from format 1 needs the specs.
        migrate(ledger_url, [names["spec"]] if release == FORMAT_1 else [])
        conn.execute(CHANGE_EVERY_TABLE)
