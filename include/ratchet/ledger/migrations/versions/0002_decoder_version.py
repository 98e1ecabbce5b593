"""Record which version of ratchet's decoders each epoch began with."""

from alembic import op
from sqlalchemy import Column, Integer

revision = "0002_decoder_version"
down_revision = "0001_eacc16a9"


def upgrade() -> None:
    for name, comment in (
        ("decoder_version", "the version of ratchet's decoders when this epoch began"),
        ("decoder_accepted", "the newest decoder version that has accepted this epoch's votes"),
    ):
        column = Column(name, Integer, nullable=False, server_default="1", comment=comment)
        op.add_column("transactions", column, schema="ratchet")
