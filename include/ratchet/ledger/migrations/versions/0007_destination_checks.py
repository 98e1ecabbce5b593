"""Record the publication in progress and the last cleanup failure of each destination."""

from alembic import op
from sqlalchemy import BigInteger, Column, Text

revision = "0007_destination_checks"
down_revision = "0006_direct_writes"


def upgrade() -> None:
    publishing = Column("publishing", BigInteger, comment="the last step whose publication may have begun")
    op.add_column("destinations", publishing, schema="ratchet")
    cleanup_error = Column("cleanup_error", Text, comment="why obsolete staged data could not be removed")
    op.add_column("destinations", cleanup_error, schema="ratchet")
    # An earlier version may have published part of the next commit.
    op.execute(
        "update ratchet.destinations d set publishing = d.step + 1 from ratchet.pipelines p "
        "where p.pipeline = d.pipeline and d.direct and d.step < p.step"
    )
