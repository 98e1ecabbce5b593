"""Keep the input records of transactions."""

from alembic import op
from sqlalchemy import BigInteger, Column, DateTime, Integer, LargeBinary, Text, func
from sqlalchemy.dialects.postgresql import ARRAY, JSONB

revision = "0017_kept_records"
down_revision = "0016_roles"


def upgrade() -> None:
    op.create_table(
        "kept_manifests",
        Column("pipeline", Text, primary_key=True),
        Column("txid", BigInteger, primary_key=True),
        Column("writers", ARRAY(BigInteger), nullable=False, comment="the writers whose chunks hold the records"),
        Column("records", BigInteger, nullable=False),
        Column("bytes", BigInteger, nullable=False, comment="the compressed size"),
        Column("checksum", BigInteger, nullable=False, comment="covers the chunks' positions and checksums"),
        Column("kept_at", DateTime(timezone=True), server_default=func.clock_timestamp(), nullable=False),
        comment="the transactions that are read from kept records instead of Kafka",
        schema="ratchet",
    )
    op.create_table(
        "kept_chunks",
        Column("pipeline", Text, primary_key=True),
        Column("txid", BigInteger, primary_key=True),
        Column("partition", Integer, primary_key=True),
        Column("first_offset", BigInteger, primary_key=True),
        Column("writer", BigInteger, primary_key=True),
        Column("last_offset", BigInteger, nullable=False),
        Column("records", Integer, nullable=False),
        Column("checksum", BigInteger, nullable=False, comment="the CRC-32 of data"),
        Column("data", LargeBinary, nullable=False),
        comment="compressed input records",
        schema="ratchet",
    )
    # The data is already compressed.
    op.execute("alter table ratchet.kept_chunks alter data set storage external")
    kept = Column(
        "kept", JSONB(none_as_null=True), comment="{writers, records, bytes, checksum} of the records it kept"
    )
    op.add_column("slices", kept, schema="ratchet")
