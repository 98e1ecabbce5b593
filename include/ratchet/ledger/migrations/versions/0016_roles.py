"""Remember the pipeline and reader roles."""

from alembic import op
from sqlalchemy import Boolean, Column, Text

revision = "0016_roles"
down_revision = "0015_destination_gaps"


def upgrade() -> None:
    op.create_table(
        "roles",
        Column("role", Text, primary_key=True),
        Column("is_reader", Boolean, nullable=False),
        comment="the roles to which a migration grants privileges on new sinks",
        schema="ratchet",
    )
