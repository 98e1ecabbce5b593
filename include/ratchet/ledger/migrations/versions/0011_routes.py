"""Count the partitions of each topic."""

from alembic import op
from sqlalchemy import Column
from sqlalchemy.dialects.postgresql import JSONB

revision = "0011_routes"
down_revision = "0010_periods"


def upgrade() -> None:
    column = Column("topic_partitions", JSONB, comment="with routes: {topic number: partition count}")
    op.add_column("sources", column, schema="ratchet")
