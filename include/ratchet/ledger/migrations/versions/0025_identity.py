"""Give the ledger a random id, which its backups share."""

from alembic import op
from sqlalchemy import Column, Text

revision = "0025_identity"
down_revision = "0024_sink_starts"


def upgrade() -> None:
    op.create_table(
        "identity",
        Column("id", Text, primary_key=True),
        comment="one random id, which tells a restored ledger from another ledger",
        schema="ratchet",
    )
    op.execute("insert into ratchet.identity values (gen_random_uuid())")
