"""Record why a destination refuses committed rows, and which rows an operator has skipped for it."""

from alembic import op
from sqlalchemy import Column
from sqlalchemy.dialects.postgresql import JSONB

revision = "0004_refusals"
down_revision = "0003_row_limits"


def upgrade() -> None:
    for column in (
        Column("refusal", JSONB, comment="why it refuses the next delivery; null once that succeeds"),
        Column("skips", JSONB, nullable=False, server_default="[]", comment="rows excluded from its deliveries"),
    ):
        op.add_column("destinations", column, schema="ratchet")
