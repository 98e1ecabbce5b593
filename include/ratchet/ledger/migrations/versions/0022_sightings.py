"""Record what change events show about the source of each mirrored table."""

from alembic import op
from sqlalchemy import Boolean, Column, Text
from sqlalchemy.dialects.postgresql import JSONB

revision = "0022_sightings"
down_revision = "0021_record_erasures"


def upgrade() -> None:
    voted = Column("sightings", JSONB(none_as_null=True), comment="its commit moves them to the table sightings")
    op.add_column("slices", voted, schema="ratchet")
    op.create_table(
        "sightings",
        Column("pipeline", Text, primary_key=True),
        Column("sink", Text, primary_key=True),
        Column("signs", JSONB, nullable=False, comment="[[kind, detail, [[partition, first, last]]]]"),
        Column("is_complete", Boolean, nullable=False, comment="false if the sink was loaded before this record began"),
        comment="where a mirror's topic had snapshots, truncations and each schema; never pruned",
        schema="ratchet",
    )
