"""Checks whether restricted readers can observe uncommitted rows through a sink's view.

Views are not security barriers by default, because a barrier keeps joins and many filters from using indexes.
"""

from __future__ import annotations

from collections.abc import Iterator

from sqlalchemy import text

from ratchet.ledger.connection import Ledger
from ratchet.ledger.schema import DELTA_SCHEMA
from ratchet.operate.doctor.finding import Finding, ok, warning
from ratchet.spec.quoting import sql_name

_EXPOSED = text("""
    select n.nspname, v.relname, string_agg(distinct reader, ', ' order by reader)
    from pg_class v join pg_namespace n on n.oid = v.relnamespace,
        lateral (select v.relacl union all select attacl from pg_attribute where attrelid = v.oid) acl (items),
        aclexplode(items), coalesce((select rolname::text from pg_roles where oid = grantee), 'public') reader
    where v.relkind = 'v' and privilege_type = 'SELECT' and grantee <> v.relowner
        and not has_any_column_privilege(reader, 'ratchet.dead_letters', 'select')
        and not exists (
            select from pg_options_to_table(v.reloptions)
            where case when option_name = 'security_barrier' then option_value::boolean end)
        and v.oid in (
            select r.ev_class from pg_rewrite r
            join pg_depend d on d.classid = 'pg_rewrite'::regclass and d.objid = r.oid
            join pg_class t on d.refclassid = 'pg_class'::regclass and t.oid = d.refobjid
            where t.relnamespace = to_regnamespace(:delta))
    group by 1, 2 order by 1, 2
""")
"""A role that can read dead letters and their reasons is already trusted with values that no sink shows."""
_ROW_SECURITY = text("select relname from pg_class where relnamespace = to_regnamespace(:delta) and relrowsecurity")


def check_views(ledger: Ledger) -> Iterator[Finding]:
    with ledger.begin() as conn:
        exposed = conn.execute(_EXPOSED, {"delta": DELTA_SCHEMA}).all()
        secured = conn.scalars(_ROW_SECURITY, {"delta": DELTA_SCHEMA}).all()
    for table in (sql_name(DELTA_SCHEMA, name) for name in secured):
        yield warning(
            "views",
            f"row-level security on {table} does not filter the sink, and stops the loads of roles that it applies to",
            f"Run `ALTER TABLE {table} DISABLE ROW LEVEL SECURITY`, and filter the sink in a security_barrier view.",
        )
    for schema, name, readers in exposed:
        view = sql_name(schema, name)
        yield warning(
            "views",
            f"{view} is not a security barrier, so {readers} can observe uncommitted rows with a function in a filter",
            f"Unless you trust those readers, run `CREATE VIEW {sql_name(schema, f'{name}_restricted')} WITH "  # noqa: S608
            f"(security_barrier) AS SELECT * FROM {view}`, and move their privileges to that view.",
        )
    if not exposed:
        yield ok("views", "every sink view that is granted to a restricted reader is a security barrier")
