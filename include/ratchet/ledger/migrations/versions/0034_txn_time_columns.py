"""Keep out the processes of earlier versions, whose decoders load null into a column `from _txn_time`."""

revision = "0034_txn_time_columns"
down_revision = "0033_acknowledgements"


def upgrade() -> None:
    """Change no table: the new revision number alone stops those processes."""
