"""Keep the registry schemas of kept records."""

from alembic import op
from sqlalchemy import BigInteger, Column, ForeignKeyConstraint, Integer, LargeBinary, Text

revision = "0018_kept_schemas"
down_revision = "0017_kept_records"


def upgrade() -> None:
    op.create_table(
        "kept_schemas",
        Column("pipeline", Text, primary_key=True),
        Column("digest", LargeBinary, primary_key=True, comment="the SHA-256 of definition"),
        Column("definition", Text, nullable=False, comment="the schema and its references, as JSON"),
        comment="the registry schemas of kept records",
        schema="ratchet",
    )
    op.create_table(
        "kept_schema_ids",
        Column("pipeline", Text, primary_key=True),
        Column("txid", BigInteger, primary_key=True),
        Column("epoch", Integer, primary_key=True),
        Column("schema_id", Text, primary_key=True, comment="CONNECTION/SUBJECT/ID"),
        Column("revision", Integer, nullable=False),
        Column("digest", LargeBinary),
        Column("error", Text, comment="a JSON string, if the registry did not know the id"),
        ForeignKeyConstraint(
            ["pipeline", "txid", "revision"],
            ["ratchet.transactions.pipeline", "ratchet.transactions.txid", "ratchet.transactions.revision"],
            name="kept_schema_ids_transaction",
            ondelete="CASCADE",
        ),
        ForeignKeyConstraint(
            ["pipeline", "digest"],
            ["ratchet.kept_schemas.pipeline", "ratchet.kept_schemas.digest"],
            name="kept_schema_ids_schema",
        ),
        comment="the schema that each id meant when a transaction's records were kept",
        schema="ratchet",
    )
