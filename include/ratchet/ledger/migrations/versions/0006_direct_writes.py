"""Record which destinations Spark writes directly, and the positions of rows that are not in PostgreSQL."""

from alembic import op
from sqlalchemy import Boolean, Column, LargeBinary

revision = "0006_direct_writes"
down_revision = "0005_spark_cores"


def upgrade() -> None:
    comment = "whether it has the only copy of the sink's rows"
    direct = Column("direct", Boolean, nullable=False, server_default="false", comment=comment)
    op.add_column("destinations", direct, schema="ratchet")
    positions = Column("positions", LargeBinary, comment="of a direct write, its offset runs as a Parquet file")
    op.add_column("writers", positions, schema="ratchet")
