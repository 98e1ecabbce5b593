"""Record which declared fields every record has had, so that a commit can refuse a renamed one."""

from alembic import op
from sqlalchemy import Column
from sqlalchemy.dialects.postgresql import JSONB

revision = "0029_field_history"
down_revision = "0028_pending_upgrades"


def upgrade() -> None:
    for table, comment in (
        ("pipelines", "by topic, the declared fields that records have had, and digests of the undeclared ones"),
        ("slices", "what its records add to the pipeline's history of fields; null once committed"),
    ):
        op.add_column(table, Column("field_history", JSONB, comment=comment), schema="ratchet")
