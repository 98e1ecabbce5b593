"""Add the columns that checked corrections need, and restore `destinations.gap_step` where 0015 dropped it."""

from typing import Any

from alembic import op
from sqlalchemy import Boolean, Column, Text
from sqlalchemy.dialects.postgresql import ARRAY, JSONB
from sqlalchemy.types import TypeEngine

revision = "0026_corrections"
down_revision = "0025_identity"

# Releases and replays of voided transactions did not mark a keyed sink as partly filled.
_PARTIAL_GAPS = """
update ratchet.gaps g set detail = detail || jsonb_build_object('partial', true)
where cause = 'added' and destination is null and accepted_at is null and exists (
    select from ratchet.transactions t
    where t.pipeline = g.pipeline and t.txid < upper(g.txids) and t.committed_at > g.recorded_at
        and t.applied -> g.sink ? 'fingerprint' and t.applied -> g.sink ->> 'rows' <> '0'
)
"""


def upgrade() -> None:
    op.execute("alter table ratchet.destinations add column if not exists gap_step bigint")
    op.execute("comment on column ratchet.destinations.gap_step is 'no longer updated; see ratchet.gaps'")
    _add("transactions", "imports_hash", Text(), "a hash of the project modules that the code imports")
    _add("code_versions", "imports_hash", Text(), "assumed for transactions that recorded none")
    for table in ("transactions", "replays"):
        _add(table, "fills_gaps", Boolean(), "the replay also fills accepted gaps", default="false")
    _add("sink_starts", "withdrawn", Boolean(), "the last migrated spec did not declare the sink", default="false")
    _add("record_erasures", "remaining", JSONB(), "{sink: [reference]} of rows that the erasure has not reached")
    _add("record_erasures", "masked", JSONB(), "[table, revision, fingerprint difference] of hidden rows")
    _add("steps", "erased_from", ARRAY(Text()), "the sinks of an erasure by key, whose step has a negative revision")
    op.execute(_PARTIAL_GAPS)


def _add(table: str, name: str, kind: TypeEngine[Any], comment: str, default: str | None = None) -> None:
    column = Column(name, kind, nullable=default is None, server_default=default, comment=comment)
    op.add_column(table, column, schema="ratchet")
