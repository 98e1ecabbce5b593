"""Store the starting offsets of sinks that reload a route."""

from alembic import op
from sqlalchemy import BigInteger, Column, SmallInteger, Text
from sqlalchemy.dialects.postgresql import JSONB

revision = "0024_sink_starts"
down_revision = "0023_period_calendars"


def upgrade() -> None:
    op.create_table(
        "sink_starts",
        Column("pipeline", Text, primary_key=True),
        Column("sink", Text, primary_key=True, comment="schema.table"),
        Column("topic", Text, nullable=False),
        Column("rule", Text, nullable=False, comment="the route's begin when the sink was added"),
        Column("source", SmallInteger, nullable=False, comment="the source generation of the offsets"),
        Column("offsets", JSONB, nullable=False, comment="{Kafka partition: offset}"),
        Column("first_txid", BigInteger, nullable=False, comment="earlier transactions have no records for the sink"),
        comment="the sinks that start later than their route",
        schema="ratchet",
    )
