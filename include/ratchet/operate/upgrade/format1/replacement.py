"""Replacing a table with a new one while keeping the views, indexes, comments and privileges that users added."""

from __future__ import annotations

from collections.abc import Collection, Generator
from contextlib import contextmanager
from typing import Any, LiteralString, cast

import psycopg
from psycopg import sql
from sqlalchemy import Connection

from ratchet.errors import NotMigrated
from ratchet.ledger.connection import driver_of
from ratchet.ledger.work import Relation

OLD_SCHEMA = "ratchet_format1"
"""Holds the old tables during the upgrade. It is dropped before the commit."""

_VIEWS = """
select distinct n.nspname, v.relname, pg_get_viewdef(v.oid), v.reloptions
from pg_depend d join pg_rewrite r on d.classid = 'pg_rewrite'::regclass and r.oid = d.objid
join pg_class v on v.oid = r.ev_class and v.relkind = 'v' join pg_namespace n on n.oid = v.relnamespace
where d.refclassid = 'pg_class'::regclass and d.refobjid = {}
"""
_ATTACHED = """
select distinct o.type, coalesce(o.object_names[cardinality(o.object_names)], ''),
    pg_describe_object(d.classid, d.objid, 0), case when not i.indisunique then pg_get_indexdef(i.indexrelid) end
from pg_depend d cross join pg_identify_object_as_address(d.classid, d.objid, 0) o
left join pg_index i on d.classid = 'pg_class'::regclass and i.indexrelid = d.objid
left join pg_constraint c on d.classid = 'pg_constraint'::regclass and c.oid = d.objid
where d.refclassid = 'pg_class'::regclass and d.refobjid = {} and d.deptype = 'a' and c.contype is distinct from 'n'
order by 1, 2
"""
"""Everything that DROP TABLE would silently drop too, except NOT NULL constraints."""
_PRIVILEGES = """
select r.rolname, p.privilege_type, p.is_grantable, acl.attname
from (select relacl, null::name from pg_class where oid = {0}
    union all select attacl, attname from pg_attribute where attrelid = {0} and not attisdropped) acl (items, attname)
cross join aclexplode(acl.items) p left join pg_roles r on r.oid = p.grantee
where p.grantee <> (select relowner from pg_class where oid = {0})
"""


def execute(conn: Connection, statement: LiteralString, *parts: object) -> psycopg.Cursor[Any]:
    """Run a statement. In `parts`, a tuple is a qualified name, and any other plain value is a literal."""
    quoted = [sql.Identifier(*cast("Relation", part)) if isinstance(part, tuple) else part for part in parts]
    return driver_of(conn).execute(sql.SQL(statement).format(*quoted))


def names(columns: Collection[str]) -> sql.Composable:
    """Return a comma-separated list of quoted names."""
    return sql.SQL(", ").join(map(sql.Identifier, columns))


def grantees(conn: Connection, relation: Relation, privilege: str) -> set[str | None]:
    """Return the roles that were granted a privilege on a whole table. None stands for PUBLIC."""
    rows = execute(conn, _PRIVILEGES, _oid(relation))
    return {role for role, granted, _, column in rows if granted == privilege and column is None}


def grant(conn: Connection, relation: Relation, privileges: Collection[str], roles: Collection[str | None]) -> None:
    """Grant privileges on a table or view."""
    for role in roles:
        execute(conn, "grant {} on {} to {}", _trusted(", ".join(privileges)), relation, _role(role))


@contextmanager
def refusing(problem: str, remedy: str) -> Generator[None]:
    """Turn a statement's failure into NotMigrated. Lock timeouts and lost connections pass through."""
    try:
        yield
    except psycopg.OperationalError:
        raise
    except psycopg.Error as error:
        # Other details can contain row values.
        has_dependents = isinstance(error, psycopg.errors.DependentObjectsStillExist)
        reason = (error.diag.message_detail if has_dependents else error.diag.message_primary) or str(error)
        reason = "; ".join(reason.replace(f"{OLD_SCHEMA}.", "").splitlines())
        raise NotMigrated(f"{problem}: {reason}. {remedy}") from error


class Replacement:
    """A table that is being replaced: call `set_aside`, create and fill the new one, then `transfer` and `drop`.

    Each step raises NotMigrated, ending in `remedy`, instead of losing an object that it cannot keep.
    """

    def __init__(self, conn: Connection, relation: Relation, remedy: str) -> None:
        self._conn, self._remedy = conn, remedy
        self.relation = relation
        self.old: Relation = (OLD_SCHEMA, relation[1])
        self._problem = f"{'.'.join(relation)} cannot be converted from format 1"
        [(self.owner, is_owner, is_plain)] = execute(
            conn,
            "select pg_get_userbyid(relowner), pg_has_role(relowner, 'usage'), relkind = 'r' and not relrowsecurity "
            "and not exists (select from pg_inherits where inhrelid = c.oid) from pg_class c where oid = {}",
            _oid(relation),
        )
        if not is_owner:
            raise NotMigrated(f"{self._problem}: role {self.owner} owns it. Migrate as that role or a member of it")
        if not is_plain:
            raise self.refusal("it uses partitioning, inheritance or row-level security")
        execute(conn, "lock table {}", relation)
        # Read before the table moves, so that the definitions name its successor.
        self._views = execute(conn, _VIEWS, _oid(relation)).fetchall()

    def refusal(self, reason: str) -> NotMigrated:
        """Return the error for a table that cannot be converted."""
        return NotMigrated(f"{self._problem}: {reason}. {self._remedy}")

    def set_aside(self) -> None:
        """Move the table to OLD_SCHEMA, which frees its name and those of its indexes."""
        execute(self._conn, "alter table {} set schema {}", self.relation, (OLD_SCHEMA,))

    def transfer(self, storage: Relation, obsolete: Collection[str], writers: Collection[str | None]) -> None:
        """Give the successor what the old table had.

        Args:
            storage: The table that now has the rows. If its name is a new one, the old name belongs to a view.
            obsolete: Format 1's own indexes, constraints and defaults that have no successor.
            writers: The roles that run pipelines. Only they get access to the table behind a view.
        """
        conn = self._conn
        for relation in {storage, self.relation}:
            execute(conn, "alter table {} owner to {}", relation, (self.owner,))
            # Default privileges may have granted what a user had revoked on the old table.
            for role in {row[0] for row in execute(conn, _PRIVILEGES, _oid(relation))}:
                execute(conn, "revoke all on {} from {}", relation, _role(role))
        is_view = storage != self.relation
        self._transfer_privileges(is_view)
        if is_view:
            grant(conn, storage, ("SELECT", "INSERT", "DELETE"), grantees(conn, self.old, "INSERT") & set(writers))
        self._transfer_indexes(storage, obsolete)
        for schema, name, query, options in self._views:
            with refusing(f"{self._problem}: view {schema}.{name} cannot be kept", self._remedy):
                self._redefine((schema, name), query, options)
        execute(conn, "analyze {}", storage)

    def transfer_comments(self) -> None:
        """Copy the comments on the table and its columns to the view that replaces it."""
        comments = execute(
            self._conn,
            "select attname, description from pg_description left join pg_attribute on attrelid = objoid "
            "and attnum = objsubid where classoid = 'pg_class'::regclass and objoid = {}",
            _oid(self.old),
        )
        for column, comment in comments:
            if column is None:
                execute(self._conn, "comment on view {} is {}", self.relation, comment)
            else:
                execute(self._conn, "comment on column {} is {}", (*self.relation, column), comment)

    def drop(self) -> None:
        """Drop the old table, unless something still depends on it."""
        with refusing(self._problem, self._remedy):
            execute(self._conn, "drop table {}", self.old)

    def _transfer_privileges(self, is_view: bool) -> None:
        conn = self._conn
        for role, privilege, is_grantable, column in execute(conn, _PRIVILEGES, _oid(self.old)):
            if is_view and privilege != "SELECT":
                continue
            columns = sql.SQL("({})").format(sql.Identifier(column)) if column else sql.SQL("")
            option = sql.SQL("with grant option" if is_grantable else "")
            with refusing(f"{self._problem}: a privilege of {role or 'PUBLIC'} cannot be kept", self._remedy):
                parts = _trusted(privilege), columns, self.relation, _role(role), option
                execute(conn, "grant {} {} on {} to {} {}", *parts)

    def _transfer_indexes(self, storage: Relation, obsolete: Collection[str]) -> None:
        """Rebuild non-unique indexes, and refuse every other object that is attached to the old table alone."""
        present = {row[:2] for row in execute(self._conn, _ATTACHED, _oid(storage))}
        unsupported: list[str] = []
        for kind, name, description, index in execute(self._conn, _ATTACHED, _oid(self.old)):
            if (kind, name) in present or name in obsolete:
                continue
            if index is None:
                unsupported.append(("unique " if kind == "index" else "") + description.replace(f"{OLD_SCHEMA}.", ""))
                continue
            with refusing(f"{self._problem}: index {name} cannot be kept", self._remedy):
                definition = _trusted(index.partition(f" ON {OLD_SCHEMA}.")[2].partition(" USING ")[2])
                execute(self._conn, "create index {} on {} using {}", (name,), storage, definition)
        if unsupported:
            raise self.refusal(f"{', '.join(unsupported)} cannot be kept")

    def _redefine(self, view: Relation, query: str, options: list[str] | None) -> None:
        """Point a view at the successor. It keeps its identity, and so its privileges and dependents."""
        conn, body = self._conn, _trusted(query.rstrip(";"))
        clause = _trusted(f"with ({', '.join(options)})" if options else "")
        try:
            with conn.begin_nested():
                execute(conn, "create or replace view {} {} as {}", view, clause, body)
        except psycopg.errors.InvalidTableDefinition:
            # A view's columns cannot change their collation, and `_topic` had "C" in format 1.
            [(columns,)] = execute(
                conn,
                "select string_agg(concat(quote_ident(attname), ' collate ' || nullif(attcollation, 0)::regcollation), "
                "', ' order by attnum) from pg_attribute where attrelid = {} and attnum > 0",
                _oid(view),
            )
            parts = view, clause, _trusted(columns), body
            execute(conn, "create or replace view {} {} as select {} from ({}) original", *parts)


def _oid(relation: Relation) -> sql.Composable:
    return sql.SQL("{}::regclass").format(sql.Identifier(*relation).as_string(None))


def _role(name: str | None) -> sql.Composable:
    return sql.SQL("public") if name is None else sql.Identifier(name)


def _trusted(fragment: str) -> sql.SQL:
    """Wrap SQL that is a constant, or that PostgreSQL generated and quoted."""
    return sql.SQL(cast("LiteralString", fragment))
