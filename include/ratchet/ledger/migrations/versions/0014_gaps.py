"""Record what each sink and destination lacks."""

from alembic import op
from sqlalchemy import BigInteger, CheckConstraint, Column, DateTime, Identity, Text, func
from sqlalchemy.dialects.postgresql import INT8MULTIRANGE, JSONB

revision = "0014_gaps"
down_revision = "0013_key_exemptions"

# A voided transaction without slices covers only records that Kafka deleted.
_VOIDS = """
insert into ratchet.gaps (pipeline, cause, txids, detail, recorded_at, accepted_by, accepted_why, accepted_at)
select t.pipeline, case when s.is_lost then 'accepted_loss' else 'voided' end,
    int8multirange(int8range(t.txid, t.txid + 1)), (case when s.is_lost then '{"voided": true}' else '{}' end)::jsonb,
    coalesce(e.at, t.opened_at), coalesce(e.who, 'ratchet migrate'), coalesce(t.reason, ''), coalesce(e.at, t.opened_at)
from ratchet.transactions t
cross join lateral (
    select not exists (select from ratchet.slices where pipeline = t.pipeline and txid = t.txid) as is_lost
) s
left join ratchet.events e on (e.pipeline, e.txid, e.revision, e.move) = (t.pipeline, t.txid, 0, 'VOIDED')
where t.state = 'VOIDED' and t.revision = 0 order by t.pipeline, t.txid
"""
_LOSSES = """
insert into ratchet.gaps (pipeline, cause, txids, recorded_at, accepted_by, accepted_why, accepted_at)
select distinct on (pipeline, txid)
    pipeline, 'accepted_loss', int8multirange(int8range(txid, txid + 1)), at, who, coalesce(detail ->> 'why', ''), at
from ratchet.events e where move = 'accept-loss' and not exists (
    select from ratchet.gaps g where g.pipeline = e.pipeline and g.cause = 'accepted_loss' and g.txids @> e.txid
)
order by pipeline, txid, id
"""
_PRUNED = """
insert into ratchet.gaps (pipeline, cause, txids, recorded_at, accepted_by, accepted_why, accepted_at)
select pipeline, 'unknown', int8multirange(int8range(1, pruned + 1)), created_at,
    'ratchet migrate', 'pruned before gaps were recorded', clock_timestamp()
from ratchet.pipelines where pruned > 0
"""
# Which sinks are still declared, and which topics they read, is known only to the spec. The pipeline's next migration
# or commit compares it with these ranges.
_SINKS = """
with written as (
    select t.pipeline, sink, range_agg(int8range(txid, txid + 1)) + int8multirange(int8range(1, p.pruned + 1)) as txids
    from ratchet.transactions t join ratchet.pipelines p using (pipeline),
        jsonb_object_keys(case when jsonb_typeof(applied) = 'object' then applied end) sink
    where state = 'COMMITTED' and releases is null group by t.pipeline, p.pruned, sink
), listed as (
    select pipeline, jsonb_object_agg(
        sink, (select jsonb_agg(jsonb_build_array(lower(r), upper(r) - 1)) from unnest(txids) r)
    ) as sinks
    from written group by pipeline
)
update ratchet.pipelines p set sinks = listed.sinks from listed where listed.pipeline = p.pipeline
"""


def upgrade() -> None:
    op.create_table(
        "gaps",
        Column("pipeline", Text, primary_key=True),
        Column("id", BigInteger, Identity(always=True), primary_key=True),
        Column("cause", Text, nullable=False),
        Column("sink", Text, comment="null if every sink has the gap"),
        Column("destination", Text, comment="null if the sink itself has the gap"),
        Column("txids", INT8MULTIRANGE, nullable=False, comment="the transactions that are still affected"),
        Column("first_step", BigInteger, comment="the first commit that the destination missed"),
        Column("last_step", BigInteger, comment="the last one; null while the destination is detached"),
        Column("detail", JSONB, nullable=False, server_default="{}"),
        Column("recorded_at", DateTime(timezone=True), server_default=func.clock_timestamp(), nullable=False),
        Column("accepted_by", Text),
        Column("accepted_why", Text),
        Column("accepted_at", DateTime(timezone=True)),
        CheckConstraint("(destination is null) = (first_step is null)", name="destination_gap_has_steps"),
        CheckConstraint("num_nulls(accepted_by, accepted_why, accepted_at) in (0, 3)", name="acceptance_is_complete"),
        comment="what each sink and destination lacks; never pruned",
        schema="ratchet",
    )
    comment = "{sink: null while commits write it, otherwise the txid ranges that it has or that its gaps cover}"
    sinks = Column("sinks", JSONB, nullable=False, server_default="{}", comment=comment)
    op.add_column("pipelines", sinks, schema="ratchet")
    for statement in (_PRUNED, _VOIDS, _LOSSES, _SINKS):
        op.execute(statement)
