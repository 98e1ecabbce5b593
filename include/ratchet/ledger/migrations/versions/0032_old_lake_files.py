"""Record the lake tables whose old files still hold the rows of a delivered erasure."""

from alembic import op
from sqlalchemy import Column, Text
from sqlalchemy.dialects.postgresql import ARRAY

revision = "0032_old_lake_files"
down_revision = "0031_exact_corrections"


def upgrade() -> None:
    comment = "the lake tables whose old files may still hold the rows"
    op.add_column("record_erasures", Column("old_files", ARRAY(Text()), comment=comment), schema="ratchet")
