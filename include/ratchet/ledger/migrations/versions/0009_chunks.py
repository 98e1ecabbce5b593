"""Store encoded rows until they are published, and index the runs for pruning."""

from alembic import op
from sqlalchemy import BigInteger, Column, Integer, LargeBinary, Text

revision = "0009_chunks"
down_revision = "0008_backfills"


def upgrade() -> None:
    op.create_table(
        "chunks",
        Column("pipeline", Text, primary_key=True),
        Column("writer", BigInteger, primary_key=True),
        Column("number", Integer, primary_key=True),
        Column("sink", Text, nullable=False),
        Column("txid", BigInteger, nullable=False),
        Column("epoch", Integer, nullable=False),
        Column("partition", Integer, nullable=False, comment="the source partition of its rows"),
        Column("first_offset", BigInteger, nullable=False),
        Column("last_offset", BigInteger, nullable=False),
        Column("rows", Integer, nullable=False),
        Column("checksum", BigInteger, nullable=False, comment="the CRC-32C of data"),
        Column("data", LargeBinary, nullable=False),
        comment="encoded rows of direct Kafka sinks, kept until they are published",
        schema="ratchet",
    )
    # The data is already compressed.
    op.execute("alter table ratchet.chunks alter data set storage external")
    op.create_index("runs_of_transactions", "runs", ["pipeline", "txid"], schema="ratchet")
    comment = "which run worked on what, so that a late task finds its own claim"
    op.create_table_comment("runs", comment, schema="ratchet")
