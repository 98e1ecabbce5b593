"""Record erasures of kept records."""

from alembic import op
from sqlalchemy import BigInteger, Column, DateTime, Identity, Index, SmallInteger, Text, func
from sqlalchemy.dialects.postgresql import JSONB

revision = "0021_record_erasures"
down_revision = "0020_kept_copies"


def upgrade() -> None:
    op.create_table(
        "record_erasures",
        Column("pipeline", Text, primary_key=True),
        Column("txid", BigInteger, primary_key=True),
        Column("id", BigInteger, Identity(always=True), primary_key=True),
        Column("source", SmallInteger, nullable=False),
        Column("offsets", JSONB, nullable=False, comment="{partition: [offset]}"),
        Column("records", BigInteger, nullable=False),
        Column("who", Text, nullable=False),
        Column("reason", Text, nullable=False),
        Column("at", DateTime(timezone=True), server_default=func.clock_timestamp(), nullable=False),
        Column("replay_step", BigInteger, comment="the commit sequence number of its replay; null until that commits"),
        Column("completed_at", DateTime(timezone=True), comment="null while it is pending"),
        Column("cleared_step", BigInteger, comment="the commit sequence number when the key logs were cleared"),
        Index("record_erasures_pending", "pipeline", postgresql_where="completed_at is null"),
        comment="the positions of erased kept records; never pruned",
        schema="ratchet",
    )
