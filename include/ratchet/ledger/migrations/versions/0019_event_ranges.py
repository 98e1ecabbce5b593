"""Store the event times of slices and transactions."""

from alembic import op
from sqlalchemy import BigInteger, Column, Integer, Text
from sqlalchemy.dialects.postgresql import JSONB, TSTZMULTIRANGE

revision = "0019_event_ranges"
down_revision = "0018_kept_schemas"


def upgrade() -> None:
    times = Column("event_times", JSONB(none_as_null=True), comment="{column, definition, spans} of its records")
    op.add_column("slices", times, schema="ratchet")
    op.alter_column("requests", "kind", comment="backfill, dates, clear, queue or load", schema="ratchet")
    op.create_table(
        "event_ranges",
        Column("pipeline", Text, primary_key=True),
        Column("txid", BigInteger, primary_key=True, comment="0 stands for all pruned transactions"),
        Column("time_column", Text, primary_key=True),
        Column("definition", Text, primary_key=True, comment="a hash of the column's declaration"),
        Column("times", TSTZMULTIRANGE, nullable=False),
        Column("coverage", Text, nullable=False, comment="complete, partial, or lost if the records are gone"),
        Column("revision", Integer, comment="the last load or replay that recorded these times"),
        comment="the event times of each transaction's records",
        schema="ratchet",
    )
