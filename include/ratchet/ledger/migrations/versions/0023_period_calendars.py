"""Store the calendar of a pipeline's periods, their first record and their next deadline."""

from alembic import op
from sqlalchemy import Column, DateTime, Text

revision = "0023_period_calendars"
down_revision = "0022_sightings"


def upgrade() -> None:
    # Every period of an earlier release lies within a UTC day.
    for column in (
        Column("every", Text, nullable=False, server_default="day", comment="day, week, month or a number of minutes"),
        Column("timezone", Text, nullable=False, server_default="UTC"),
        Column("earliest", DateTime(timezone=True), comment="no closed period has earlier records; null if unknown"),
        Column("due_at", DateTime(timezone=True), comment="when the next closing is due"),
    ):
        op.add_column("periods", column, schema="ratchet")
