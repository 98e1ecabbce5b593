"""Mark the pipelines that committed before decoder version 4 rejected undeclared key fields."""

from alembic import op
from sqlalchemy import Column
from sqlalchemy.dialects.postgresql import JSONB

revision = "0013_key_exemptions"
down_revision = "0012_replay_losses"

_MARK = """
update ratchet.pipelines p set key_exemption = jsonb_build_object('until', earlier.txid)
from (
    select pipeline, max(txid) as txid from ratchet.transactions
    where state = 'COMMITTED' and decoder_version < 4 and records > 0 group by pipeline
) earlier
where earlier.pipeline = p.pipeline
"""


def upgrade() -> None:
    column = Column("key_exemption", JSONB, comment="{until, fields, declared}: the undeclared key fields it may load")
    op.add_column("pipelines", column, schema="ratchet")
    op.execute(_MARK)
