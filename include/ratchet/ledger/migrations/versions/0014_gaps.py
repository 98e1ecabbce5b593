"""Record what each sink and destination lacks."""

from alembic import op
from sqlalchemy import BigInteger, CheckConstraint, Column, DateTime, Identity, Text, func
from sqlalchemy.dialects.postgresql import INT8MULTIRANGE, JSONB

revision = "0014_gaps"
down_revision = "0013_key_exemptions"


def upgrade() -> None:
    op.create_table(
        "gaps",
        Column("pipeline", Text, primary_key=True),
        Column("id", BigInteger, Identity(always=True), primary_key=True),
        Column("cause", Text, nullable=False),
        Column("sink", Text, comment="null if every sink has the gap"),
        Column("destination", Text, comment="null if the sink itself has the gap"),
        Column("txids", INT8MULTIRANGE, nullable=False, comment="the transactions that are still affected"),
        Column("first_step", BigInteger, comment="the first commit that the destination missed"),
        Column("last_step", BigInteger, comment="the last one; null while the destination is detached"),
        Column("detail", JSONB, nullable=False, server_default="{}"),
        Column("recorded_at", DateTime(timezone=True), server_default=func.clock_timestamp(), nullable=False),
        Column("accepted_by", Text),
        Column("accepted_why", Text),
        Column("accepted_at", DateTime(timezone=True)),
        CheckConstraint("(destination is null) = (first_step is null)", name="destination_gap_has_steps"),
        CheckConstraint("num_nulls(accepted_by, accepted_why, accepted_at) in (0, 3)", name="acceptance_is_complete"),
        comment="what each sink and destination lacks; never pruned",
        schema="ratchet",
    )
