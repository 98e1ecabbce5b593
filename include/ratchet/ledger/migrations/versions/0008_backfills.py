"""Record each transaction's time range, and the work that a run must finish before it succeeds."""

from alembic import op
from sqlalchemy import BigInteger, Boolean, Column, DateTime, Integer, Text
from sqlalchemy.dialects.postgresql import ARRAY, JSONB

revision = "0008_backfills"
down_revision = "0007_destination_checks"

# Earlier releases did not record where a gap ended, so it extends to the destination's current position.
_GAPS = """
update ratchet.destinations d set gap_step = step where since > 0 and (
    select starts_with(detail ->> 'why', 'anew') from ratchet.events e
    where e.pipeline = d.pipeline and e.txid >= d.since and move = 'attach'
        and detail ->> 'destination' = d.destination and detail ->> 'why' ~ '^(anew|from here)'
    order by id desc limit 1
) is not true
"""


def upgrade() -> None:
    changed = "true for a key whose row the revision changed; null for a key of the old delta"
    op.add_column("exchanged", Column("changed", Boolean, comment=changed), schema="ratchet")
    gap = "the last step that it may have missed; null if it was rebuilt since"
    op.add_column("destinations", Column("gap_step", BigInteger, comment=gap), schema="ratchet")
    op.execute(_GAPS)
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
        Column("attempt", Integer, nullable=False, comment="the latest try of that task, which fences earlier ones"),
        Column("ended_at", DateTime(timezone=True)),
        comment="the replays and loads that a DAG run must finish before it succeeds",
        schema="ratchet",
    )
