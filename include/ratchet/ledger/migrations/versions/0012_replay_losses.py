"""Store the source formats of each code version, and whether a replay may lose values."""

from alembic import op
from sqlalchemy import Boolean, Column, Text
from sqlalchemy.dialects.postgresql import JSON

revision = "0012_replay_losses"
down_revision = "0011_routes"


def upgrade() -> None:
    for table in ("replays", "transactions"):
        comment = "the replay may lose values that were loaded before"
        column = Column("accept_loss", Boolean, nullable=False, server_default="false", comment=comment)
        op.add_column(table, column, schema="ratchet")
    op.create_table(
        "code_versions",
        Column("pipeline", Text, primary_key=True),
        Column("code_hash", Text, primary_key=True),
        Column(
            "routes", JSON, nullable=False, comment="{topic: {value, key, sinks}}; the topic is empty without routes"
        ),
        comment="how each code version decodes and routes records",
        schema="ratchet",
    )
