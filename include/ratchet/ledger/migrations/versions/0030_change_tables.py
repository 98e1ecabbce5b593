"""Record the truncations and unchanged values on which the rows of an Upsert depend."""

from alembic import op
from sqlalchemy import Column
from sqlalchemy.dialects.postgresql import JSONB

revision = "0030_change_tables"
down_revision = "0029_field_history"


def upgrade() -> None:
    comment = "null unless its deltas have unchanged values or a truncation; the txid and offset of the last one"
    op.add_column("targets", Column("changes", JSONB, comment=comment), schema="ratchet")
