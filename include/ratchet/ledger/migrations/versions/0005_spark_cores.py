"""Record how many cores Spark had for a slice, from which later transactions are sized."""

from alembic import op
from sqlalchemy import Column, Integer

revision = "0005_spark_cores"
down_revision = "0004_refusals"


def upgrade() -> None:
    column = Column("cores", Integer, comment="Spark's default parallelism; null if the job did not ask")
    op.add_column("slices", column, schema="ratchet")
