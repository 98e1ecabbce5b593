"""Store until when the lake copy of a keyed sink may lag, and restart unfinished partial revisions.

Those revisions have staged all rows of their transaction, which a commit would now add to the rows that stay.
"""

from alembic import op
from sqlalchemy import Column, DateTime, text

revision = "0037_lagging_copies"
down_revision = "0036_announcements"

_STAGES = text("""
    select quote_ident(s.relation || '_m')
    from ratchet.stages s join ratchet.transactions t using (pipeline, txid, epoch)
    where t.periods is not null and t.state in ('OPEN', 'PREPARED')
""")


def upgrade() -> None:
    column = Column("lags_until", DateTime(timezone=True), comment="until then, commits do not wait for its delivery")
    op.add_column("destinations", column, schema="ratchet")
    # An epoch without its marker table counts as lost in a crash, and the next run repeats it.
    for marker in op.get_bind().scalars(_STAGES).all():
        op.execute(f"drop table if exists ratchet_stage.{marker}")
