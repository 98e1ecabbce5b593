"""Fill in what earlier releases did not store, and stop the pipelines that `migrate` must check before they run."""

from alembic import op
from sqlalchemy import Boolean, Column

revision = "0028_pending_upgrades"
down_revision = "0027_change_cursor"

_MARK = """
update ratchet.pipelines p set upgrade_pending = true
where key_exemption is not null
    or exists (select from ratchet.targets where pipeline = p.pipeline and fold ->> 'kind' = 'format 1')
    or 4 > (
        select decoder_version from ratchet.transactions
        where pipeline = p.pipeline and revision = 0 and state = 'COMMITTED' and records > 0 order by txid desc limit 1
    )
"""
# The nearest midnight in UTC is the local day for offsets of up to 12 hours.
_CUTOFF_DAYS = """
update ratchet.{} set cutoff = cutoff || jsonb_build_object(
    'day', (((cutoff ->> 'time')::timestamptz at time zone 'UTC') + interval '12 hours')::date
) where cutoff ->> 'time' is not null and cutoff ->> 'day' is null
"""
# A hash without a colon covers only the modules, and not the data files.
_ASSUMED_IMPORTS = """
update ratchet.transactions t
set imports_hash = coalesce(t.imports_hash || substring(v.imports_hash from '[:].*'), v.imports_hash)
from ratchet.code_versions v
where (v.pipeline, v.code_hash) = (t.pipeline, t.code_hash) and v.imports_hash is not null
    and (t.imports_hash is null or strpos(t.imports_hash, ':') = 0 and strpos(v.imports_hash, ':') > 0)
"""
# Version 0.1 voted without checking rows. All slices of an epoch must have the same checks, which its replays repeat.
_UNCHECKED_VOTES = """
update ratchet.transactions t set row_limits = '{"alternatives": [[]], "dead_letter": false}'
where state = 'OPEN' and row_limits is null and exists (
    select from ratchet.slices s
    where (s.pipeline, s.txid, s.epoch) = (t.pipeline, t.txid, t.epoch) and voted_at is not null
)
"""
_COMMENTS = {
    "transactions.decoder_accepted": "no longer used",
    "code_versions.imports_hash": "no longer used",
    "pipelines.key_exemption": "null once the upgrade is complete",
}


def upgrade() -> None:
    comment = "the pipeline does not run until `ratchet migrate` has checked its spec"
    column = Column("upgrade_pending", Boolean, nullable=False, server_default="false", comment=comment)
    op.add_column("pipelines", column, schema="ratchet")
    op.execute(_MARK)
    for table in ("pipelines", "transactions"):
        op.execute(_CUTOFF_DAYS.format(table))
    op.execute(_ASSUMED_IMPORTS)
    op.execute(_UNCHECKED_VOTES)
    for name, comment in _COMMENTS.items():
        op.execute(f"comment on column ratchet.{name} is '{comment}'")
