"""Track the copying of earlier records, and the sinks that compaction has merged."""

from alembic import op
from sqlalchemy import BigInteger, Column, Text
from sqlalchemy.dialects.postgresql import ARRAY, JSONB

revision = "0020_kept_copies"
down_revision = "0019_event_ranges"


def upgrade() -> None:
    op.create_table(
        "kept_copies",
        Column("pipeline", Text, primary_key=True),
        Column("settings", Text, nullable=False, comment="the parts of the spec that decide what is copied"),
        Column("examined", BigInteger, nullable=False, comment="nothing is left to copy up to this txid"),
        Column("partial", JSONB(none_as_null=True), comment="the transaction that is partly copied"),
        Column("skipped", JSONB, nullable=False, comment="{reason: txid ranges}"),
        Column("error", Text, comment="why the last attempt failed"),
        comment="the progress of copying committed records from Kafka",
        schema="ratchet",
    )
    tables = Column("compacted_tables", ARRAY(Text), comment="the sinks that `compacted` applies to; null for all")
    op.add_column("pipelines", tables, schema="ratchet")
    op.execute("""
        update ratchet.pipelines p set compacted_tables = (
            select array_agg(t.schema || '.' || t.name) from ratchet.targets t where t.pipeline = p.pipeline
        ) where compacted > 0
    """)
