"""Record the limits that each transaction's rows were checked against, and the last known ones of each destination."""

from alembic import op
from sqlalchemy import Column
from sqlalchemy.dialects.postgresql import JSONB

revision = "0003_row_limits"
down_revision = "0002_decoder_version"


def upgrade() -> None:
    for table, name, comment in (
        ("transactions", "row_limits", "the limits that this epoch's rows are checked against before the vote"),
        ("destinations", "limits", "the limits that the destination last reported"),
    ):
        op.add_column(table, Column(name, JSONB, comment=comment), schema="ratchet")
