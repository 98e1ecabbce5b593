"""Derive the gaps of destinations from their positions, their skips and the history that pruning has left."""

from alembic import op
from sqlalchemy import Column
from sqlalchemy.dialects.postgresql import JSONB

revision = "0015_destination_gaps"
down_revision = "0014_gaps"

_SOURCES = """
with targets as (
    select d.*, coalesce(p.pruned, 0) as pruned, coalesce(p.step, 0) as last_step, exists (
        select from ratchet.transactions t where t.pipeline = d.pipeline and t.applied -> d.sink ? 'logged_keys'
    ) as is_totals
    from ratchet.destinations d left join ratchet.pipelines p using (pipeline)
), commits as not materialized (
    select d.pipeline, d.destination, s.step, s.txid, s.revision, t.revision > 0 and t.releases is null as is_replay,
        int8range(s.txid, s.txid + 1) as txids
    from ratchet.destinations d join ratchet.steps s using (pipeline)
        left join ratchet.transactions t using (pipeline, txid, revision)
    where t.txid is null or t.applied ? d.sink
), actions as materialized (
    select pipeline, detail ->> 'destination' as destination, id, txid, revision, move, who, at, detail,
        detail ->> 'why' as why, (detail ->> 'step')::bigint as from_step, (detail ->> 'of')::bigint as to_step
    from ratchet.events where move in ('attach', 'abandon', 'skip-row')
), from_here as (
    select a.* from actions a where move = 'attach' and starts_with(why, 'from here') and not exists (
        select from actions b where (b.pipeline, b.destination) = (a.pipeline, a.destination) and b.id > a.id
            and b.move = 'attach' and starts_with(b.why, 'anew')
    )
), derived (pipeline, destination, cause, txids, first_step, last_step, detail, who, why, at) as (
"""

# A replay that was delivered after a gap has filled its transaction. Earlier releases resent no totals.
_INSERT = """
)
insert into ratchet.gaps
    (pipeline, sink, destination, cause, txids, first_step, last_step, detail, accepted_by, accepted_why, accepted_at)
select pipeline, d.sink, destination, cause, remaining, first_step, g.last_step, detail::jsonb, who, why,
    at::timestamptz
from derived g join targets d using (pipeline, destination), lateral (
    select coalesce(g.txids, '{}') - coalesce(range_agg(c.txids), '{}') as remaining from commits c
    where (c.pipeline, c.destination) = (g.pipeline, g.destination) and c.is_replay
        and c.step > g.last_step and c.step <= d.step and cause <> 'skipped' and not d.is_totals
) replays
where g.last_step is null or not isempty(remaining)
order by pipeline, destination, first_step
"""

_BACKLOGS = """
select pipeline, destination, case when a.step is null then 'detached' else 'lost_files' end,
    coalesce(pending.txids, '{}') + case when kept.count < d.last_step - d.step
        then int8multirange(int8range(least(coalesce(kept.first, 1), pruned + 1), pruned + 1)) else '{}' end,
    d.step + 1, null::bigint, jsonb_strip_nulls(jsonb_build_object('abandoned_until', a.step)), a.who, a.why, a.at
from targets d cross join lateral (
    select range_agg(txids) as txids from commits c
    where (c.pipeline, c.destination) = (d.pipeline, d.destination) and c.step > d.step
) pending cross join lateral (
    select count(*), min(txid) filter (where step = d.step + 1) as first from ratchet.steps s
    where s.pipeline = d.pipeline and s.step > d.step
) kept left join lateral (
    -- Pruning passes an unpublished commit only after it was abandoned.
    select c.step, coalesce(who, 'upgrade') as who, coalesce(why, 'the sink was removed') as why,
        coalesce(at, now()) as at
    from commits c left join (select * from actions where move = 'abandon') e
        using (pipeline, destination, txid, revision)
    where (pipeline, destination) = (d.pipeline, d.destination) and c.step > d.step and d.direct
        and (e.id is not null or txid <= d.pruned)
    order by c.step desc limit 1
) a on true
where detached_at is not null
"""

_SKIPPED_COMMITS = """
select pipeline, destination, 'detached', (
    select range_agg(txids) from commits c
    where (c.pipeline, c.destination) = (d.pipeline, d.destination) and c.step > from_step and c.step <= to_step
), from_step + 1, to_step, '{}', who, substr(why, length('from here: ') + 1), at
from from_here join targets d using (pipeline, destination)
where not direct and gap_step is not null and to_step > from_step
"""

# A catch-up published no files for a commit that a later replay replaced, so that commit was lost with the replay.
_LOST_FILES = """
select pipeline, destination, 'lost_files', lost.txids, from_step + 1, to_step,
    jsonb_build_object('commits', lost.commits), who, substr(why, length('from here: ') + 1), at
from from_here a, lateral (
    select range_agg(int8range(txid, txid + 1)) as txids, jsonb_agg(array[txid, revision]) as commits from (
        select txid, revision from jsonb_to_recordset(a.detail -> 'lost') as listed (txid bigint, revision int)
        union
        select txid, c.revision from commits c join commits replay using (pipeline, destination, txid)
        where (pipeline, destination) = (a.pipeline, a.destination) and replay.is_replay and c.step < replay.step
            and replay.step > a.from_step and replay.step <= a.to_step and exists (
                select from actions b where (b.pipeline, b.destination) = (a.pipeline, a.destination)
                    and c.step > b.from_step and c.step < b.to_step
            )
    ) given_up
) lost
where detail ? 'lost'
"""

# The history does not say whether --from-here found a foreign marker, or whether totals came with their destination.
_EARLIER_HISTORY = """
select pipeline, destination, case when is_added then 'added' else 'unknown' end,
    int8multirange(int8range(1, least(pruned, since) + 1)) + (
        select coalesce(range_agg(int8range(txid, txid + 1)), '{}') from ratchet.transactions t
        where t.pipeline = d.pipeline and txid <= since and not direct
            and (applied ? d.sink or (is_totals and applied is not null))
    ) - (
        select coalesce(range_agg(part), '{}') from ratchet.gaps g, unnest(g.txids) part
        where (g.pipeline, g.destination) = (d.pipeline, d.destination) and g.last_step = d.gap_step
    ),
    0, gap_step, '{}', case when not is_added then 'upgrade' end,
    case when not is_added then 'earlier releases did not record what the destination had when it was attached' end,
    case when not is_added then now() end
from targets d, lateral (
    select pruned = 0 and not is_totals and not exists (
        select from from_here a where (a.pipeline, a.destination) = (d.pipeline, d.destination)
    ) as is_added
) origin
where gap_step is not null and since > 0
"""

_SKIPPED_ROWS = """
select pipeline, destination, 'skipped', range_agg(int8range(row_txid, row_txid + 1)), s.step, s.step,
    jsonb_build_object('rows', jsonb_agg(s."row")), coalesce(who, 'upgrade'), coalesce(why, 'the reason was pruned'),
    coalesce(at, now())
from targets d cross join jsonb_to_recordset(d.skips) as s ("row" text, step bigint, audit_txid bigint)
    cross join coalesce(nullif(split_part(s."row", '-', 1)::bigint, 0), audit_txid) as row_txid
    left join lateral (
        select who, why, at from actions a
        where (a.pipeline, a.destination, a.txid) = (d.pipeline, d.destination, audit_txid)
            and detail -> 'skipped' @> jsonb_build_array(jsonb_build_object('id', s."row"))
        order by id desc limit 1
    ) audit on true
group by pipeline, destination, s.step, who, why, at
"""

_RECOMPUTED_TOTALS = """
select pipeline, destination, 'recomputed', int8multirange(int8range(head, head + 1)), last_step, last_step, '{}',
    null, null, null
from targets d, lateral (
    select id, (detail ->> 'head')::bigint as head from ratchet.events e
    where e.pipeline = d.pipeline and txid = 0 and detail ->> 'recomputed' = d.sink order by seq desc limit 1
) migration
where not exists (
    select from ratchet.events e where e.pipeline = d.pipeline and e.id > migration.id and (
        (move = 'COMMITTED' and detail -> 'applied' ? d.sink)
        or detail @> jsonb_build_object('destination', d.destination, 'recomputation', migration.id)
    )
)
"""


def upgrade() -> None:
    for query in (_SKIPPED_COMMITS, _LOST_FILES, _EARLIER_HISTORY, _SKIPPED_ROWS, _RECOMPUTED_TOTALS, _BACKLOGS):
        op.execute(_SOURCES + query + _INSERT)
    op.drop_column("destinations", "gap_step", schema="ratchet")
    restart = Column("restart", JSONB(none_as_null=True), comment="the commit marker that an unfinished attach writes")
    op.add_column("destinations", restart, schema="ratchet")
