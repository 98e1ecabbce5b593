"""Let a revision replace only some records of its transaction."""

from alembic import op
from sqlalchemy import BigInteger, Column, Integer, LargeBinary, Text, text
from sqlalchemy.dialects.postgresql import ARRAY, JSONB, TSTZMULTIRANGE

revision = "0031_exact_corrections"
down_revision = "0030_change_tables"

_PERIODS = "the times of the records to process: null for all, and empty for an erasure"


def upgrade() -> None:
    op.create_table(
        "row_chunks",
        Column("pipeline", Text, primary_key=True),
        Column("txid", BigInteger, primary_key=True),
        Column("writer", BigInteger, primary_key=True),
        Column("number", Integer, primary_key=True),
        Column("sink", Text, nullable=False),
        Column("revision", Integer, nullable=False),
        Column("ranges", JSONB, nullable=False, comment="the ranges of its slice"),
        Column("measures", ARRAY(Text), comment="the columns of an Accumulate that its rows contribute to"),
        Column("rows", Integer, nullable=False),
        Column("checksum", BigInteger, nullable=False, comment="the CRC-32 of data"),
        Column("data", LargeBinary, nullable=False, comment="a Parquet file"),
        comment="the rows of single records that the deltas of keyed sinks do not show",
        schema="ratchet",
    )
    # The data is already compressed.
    op.execute("alter table ratchet.row_chunks alter data set storage external")
    for table, column in (
        ("transactions", Column("periods", TSTZMULTIRANGE, comment=_PERIODS)),
        ("transactions", Column("owners", ARRAY(Integer), comment="with periods, the revisions whose results remain")),
        ("slices", Column("selected", Text, comment="with periods, the encoded positions of the processed records")),
        ("replays", Column("periods", TSTZMULTIRANGE, comment=_PERIODS)),
        ("requests", Column("periods", TSTZMULTIRANGE, comment="all dates of the run's Backfill")),
    ):
        op.add_column(table, column, schema="ratchet")
    op.drop_constraint("replays_pkey", "replays", schema="ratchet")
    op.drop_constraint("replays_in_order", "replays", schema="ratchet")
    op.create_primary_key("replays_pkey", "replays", ["pipeline", "id"], schema="ratchet")
    kind = text("(releases is null)"), text("coalesce(isempty(periods), false)")
    op.create_index("replays_one_of_each_kind", "replays", ["pipeline", "txid", *kind], unique=True, schema="ratchet")
