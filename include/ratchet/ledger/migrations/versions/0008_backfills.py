"""Record each transaction's time range, and the work that a run must finish before it succeeds."""

from alembic import op
from sqlalchemy import BigInteger, Boolean, Column, DateTime, Integer, Text
from sqlalchemy.dialects.postgresql import ARRAY, JSONB

revision = "0008_backfills"
down_revision = "0007_destination_checks"


def upgrade() -> None:
    for name in ("earliest", "latest"):
        column = Column(name, DateTime(timezone=True), comment=f"the {name} Kafka timestamp of its records")
        op.add_column("slices", column, schema="ratchet")
    op.create_table(
        "time_ranges",
        Column("pipeline", Text, primary_key=True),
        Column("txid", BigInteger, primary_key=True),
        Column("earliest", DateTime(timezone=True), comment="null if the transaction has no records"),
        Column("latest", DateTime(timezone=True)),
        comment="the range of each transaction's Kafka timestamps; no row if it is unknown",
        schema="ratchet",
    )
    op.create_table(
        "requests",
        Column("pipeline", Text, primary_key=True),
        Column("run_id", Text, primary_key=True),
        Column("clear_number", Integer, primary_key=True),
        Column("kind", Text, nullable=False, comment="backfill, dates, clear or queue"),
        Column("code_hash", Text, nullable=False),
        Column("since", DateTime(timezone=True), comment="results that began earlier do not satisfy the request"),
        Column("head", BigInteger, nullable=False, comment="the pipeline's head when the request was made"),
        Column("txids", ARRAY(BigInteger), nullable=False, comment="the transactions to bring up to date"),
        Column("period_start", DateTime(timezone=True)),
        Column("period_end", DateTime(timezone=True)),
        Column("unplanned", JSONB(none_as_null=True), comment="{partition: offset} to load up to; null once planned"),
        Column("until_txid", BigInteger, nullable=False, comment="the txid that the head must reach"),
        Column("notes", ARRAY(Text), nullable=False),
        Column("failure", Text, comment="why the request cannot succeed"),
        Column("serial", Boolean, nullable=False, comment="whether one task processes all of it"),
        Column("ended_at", DateTime(timezone=True)),
        comment="the replays and loads that a DAG run must finish before it succeeds",
        schema="ratchet",
    )
