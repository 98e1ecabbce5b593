"""Store closed periods, the cutoffs for late records, and undeclared fields."""

from alembic import op
from sqlalchemy import BigInteger, Boolean, Column, DateTime, Identity, SmallInteger, Text, func
from sqlalchemy.dialects.postgresql import ARRAY, JSONB

revision = "0010_periods"
down_revision = "0009_chunks"


def upgrade() -> None:
    time = DateTime(timezone=True)
    for table, column in (
        ("pipelines", Column("cutoff", JSONB, comment="the cutoff of new transactions")),
        ("transactions", Column("cutoff", JSONB, comment="{column, time}: earlier records are late")),
        ("replays", Column("late", Boolean, nullable=False, server_default="false", comment="admits late records")),
        ("slices", Column("drift", JSONB, comment="The undeclared fields in a sample of the records")),
    ):
        op.add_column(table, column, schema="ratchet")
    op.create_table(
        "periods",
        Column("pipeline", Text, primary_key=True),
        Column("time_column", Text, comment="null if the spec no longer closes periods"),
        Column("closed_until", time, comment="the periods before this time are closed"),
        Column("closing_until", time, comment="the end of the periods that close next"),
        Column("source", SmallInteger, comment="the source generation of offsets"),
        Column("offsets", JSONB, comment="[[topic, partition, offset]] that must be planned first"),
        Column("after_txid", BigInteger, comment="the transaction that must be delivered first"),
        Column("announced", BigInteger, nullable=False, server_default="0", comment="the last event sent to Airflow"),
        Column("checked_at", time, nullable=False, server_default=func.clock_timestamp()),
        comment="the progress of each pipeline that closes periods",
        schema="ratchet",
    )
    op.create_table(
        "period_events",
        Column("pipeline", Text, primary_key=True),
        Column("id", BigInteger, Identity(always=True), primary_key=True),
        Column("kind", Text, nullable=False, comment="close, replay, release, erase, migrate or reopen"),
        Column("from_time", time, comment="null if there is no lower bound"),
        Column("until_time", time, nullable=False),
        Column("txid", BigInteger),
        Column("incomplete", ARRAY(BigInteger), nullable=False, comment="transactions with skipped or lost records"),
        Column("at", time, nullable=False, server_default=func.clock_timestamp()),
        comment="closings and restatements of periods",
        schema="ratchet",
    )
