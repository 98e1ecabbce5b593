"""Add `ratchet.changes`, which tells an incremental reader what to reload from a sink."""

from alembic import op

revision = "0027_change_cursor"
down_revision = "0026_corrections"

# A cursor is `relation/head/expired/commit id/erasure id/digest`. The digest covers the contents of those two entries
# and of the latest migration, because ids are used again after a restore.
_DIGEST = """
create function ratchet.cursor_digest(pipeline text, commit_id bigint, erasure_id bigint) returns text
language sql stable as $$
select left(encode(sha256(convert_to(concat(
    (select hash from ratchet.events where id = $2 and pipeline = $1), '/',
    (select extract(epoch from at) from ratchet.erasures where id = $3 and pipeline = $1), '/',
    (select hash from ratchet.events where pipeline = $1 and txid = 0 and revision = 0 and move = 'MIGRATED'
        order by seq desc limit 1)
), 'UTF8')), 'hex'), 32)
$$
"""
# A stable function reads the snapshot of the query that calls it.
_CHANGES = """
create function ratchet.changes(
    sink regclass, since text default null,
    out next_cursor text, out rebuild text, out txids int8multirange, out condition text, out key_columns text[]
) language plpgsql stable as $$
declare
    target record;
    latest record;
    saved record;
    has_revisions boolean;
    erased int8multirange;
begin
    select t.pipeline, t.schema, t.name, t.fold into target from ratchet.targets t
    join pg_namespace n on n.nspname = t.schema join pg_class c on c.relnamespace = n.oid and c.relname = t.name
    where c.oid = sink and t.fold ->> 'shows' in ('view', 'table', 'own');
    if not found then
        raise wrong_object_type using message = concat(sink, ' is not a sink of a ratchet pipeline'),
            hint = 'Name a table or view that ratchet.targets lists.';
    end if;
    if target.fold ->> 'shows' = 'table' then
        key_columns = array_remove(
            array(select split_part(jsonb_array_elements_text(target.fold -> 'key'), ' ', 1)), '_all');
    end if;

    select coalesce((select txid from ratchet.heads where pipeline = target.pipeline), 0) as head,
        (select coalesce(max(until_txid), 0) from ratchet.expired
            where pipeline = target.pipeline and schema = target.schema and name = target.name) as expired,
        (select coalesce(max(id), 0) from ratchet.events
            where pipeline = target.pipeline and move = 'COMMITTED') as commit_id,
        (select coalesce(max(id), 0) from ratchet.erasures where pipeline = target.pipeline) as erasure_id
    into latest;
    next_cursor = concat_ws('/', sink::oid, latest.head, latest.expired, latest.commit_id, latest.erasure_id,
        ratchet.cursor_digest(target.pipeline, latest.commit_id, latest.erasure_id));

    select part[1]::bigint as relation, part[2]::bigint as head, part[3]::bigint as expired,
        part[4]::bigint as commit_id, part[5]::bigint as erasure_id, part[6] as digest
    into saved from regexp_match(since, '^' || repeat('([0-9]{1,18})/', 5) || '([0-9a-f]{32})$') part;
    rebuild = case
        when since is null then 'there is no cursor'
        when saved.digest is null then 'the cursor is malformed'
        when saved.relation <> sink::oid::bigint then 'the cursor is from another table, or the sink was recreated'
        when saved.commit_id = 0 then 'the cursor is from before the first commit'
        when saved.commit_id < (select max(border) from ratchet.prunes where pipeline = target.pipeline)
            then 'the history was pruned'
        when saved.head > latest.head or saved.expired > latest.expired
            or saved.digest <> ratchet.cursor_digest(target.pipeline, saved.commit_id, saved.erasure_id)
            then 'the pipeline was migrated or restored'
    end;

    if rebuild is null then
        select coalesce(range_agg(int8range(txid, txid + 1)), '{}'), bool_or(revision > 0 or txid <= saved.head)
        into txids, has_revisions from ratchet.events
        where pipeline = target.pipeline and move = 'COMMITTED' and id > saved.commit_id;
        select range_agg(int8range(txid, txid + 1)) into erased from ratchet.erasures
        where pipeline = target.pipeline and id > saved.erasure_id
            and (schema = target.schema and name = target.name
                or target.fold -> 'of' ->> 'sink' in (name, schema || '.' || name));
        txids = txids + coalesce(erased, '{}') + int8multirange(
            int8range(saved.head, latest.head, '(]'), int8range(saved.expired, latest.expired, '(]'));
        -- These can change a key's row without raising its txid.
        if key_columns is not null then
            rebuild = case
                when has_revisions then 'a transaction was replayed or released'
                when erased is not null then 'a key was erased'
            end;
        end if;
    end if;

    if rebuild is null then
        select coalesce('(' || string_agg(
            concat('_txid between ', lower(span), ' and ', upper(span) - 1), ' or ' order by span) || ')', 'false')
        into condition from unnest(txids) span;
    else
        txids = '{(,)}';
        condition = 'true';
    end if;
end $$
"""
# If a superuser upgrades the ledger, its owner must still be able to replace the functions.
_OWNER = """
do $$ declare owner regrole = (select relowner from pg_class where oid = 'ratchet.pipelines'::regclass); begin
    execute concat('alter function ratchet.changes owner to ', owner);
    execute concat('alter function ratchet.cursor_digest owner to ', owner);
end $$
"""


def upgrade() -> None:
    op.execute(_DIGEST)
    op.execute(_CHANGES)
    op.execute("comment on function ratchet.changes is 'the rows of a sink to reload since a cursor'")
    # They run with the caller's privileges. Default privileges may have withheld this one.
    op.execute("grant execute on function ratchet.changes, ratchet.cursor_digest to public")
    op.execute(_OWNER)
