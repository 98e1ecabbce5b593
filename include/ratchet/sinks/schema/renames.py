"""Column renames, which `migrate` applies and the ledger records.

Each table has an append-only list of [old, new] pairs. A commit records the length of the list, so the current names of
its columns can always be derived.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from psycopg import sql
from sqlalchemy import Connection, Executable, select

from ratchet.errors import NotMigrated
from ratchet.ledger.database.prebuilt import Param, Prebuilt
from ratchet.ledger.rows import Transaction
from ratchet.ledger.schema import targets, transactions
from ratchet.ledger.states import State
from ratchet.ledger.transactions import is_in
from ratchet.ledger.work import Relation
from ratchet.sinks import catalog
from ratchet.sinks.port import Sink
from ratchet.sinks.schema.names import rename_index
from ratchet.spec.quoting import sql_name

Rename = Sequence[str]
"""[old, new]."""
Renamed = tuple[str, str, str]
"""(table, old, new)."""


def current_name(name: str, renames: Iterable[Rename]) -> str:
    """Return a column's name after these renames."""
    for old, new in renames:
        name = new if name == old else name
    return name


def from_rules(rules: Mapping[str, Any] | None) -> list[Rename]:
    """Return the renames stored with a table's merge rules."""
    return list((rules or {}).get("renamed", ()))


def load(conn: Connection, pipeline: str, sink: Sink) -> list[Rename]:
    """Return the renames of a sink's table, if the pipeline owns it."""
    schema, name = sink.table
    return from_rules(_rules(conn, pipeline, schema, name).scalar_one_or_none())


@Prebuilt
def _rules(pipeline: Param, schema: Param, name: Param) -> Executable:
    c = targets.c
    conditions = (c.pipeline == pipeline, c.schema == schema, c.name == name)
    return select(c.fold).where(*conditions)


def translated(rules: Mapping[str, Any], new_renames: Sequence[Rename]) -> dict[str, Any]:
    """Return the merge rules with these renames applied."""

    def declared(column: str) -> str:
        name, space, rest = column.partition(" ")
        return current_name(name, new_renames) + space + rest

    result = dict(rules)
    if isinstance(result.get("key"), list):
        result["key"] = [declared(column) for column in result["key"]]
    if isinstance(result.get("columns"), list):
        result["columns"] = [current_name(name, new_renames) for name in result["columns"]]
    if isinstance(result.get("order"), str):
        result["order"] = current_name(result["order"], new_renames)
    if isinstance(result.get("measures"), dict):
        result["measures"] = {current_name(name, new_renames): part for name, part in result["measures"].items()}
    return result


def find_pending(sink: Sink, rules: Mapping[str, Any] | None) -> str | None:
    """Describe the first pending rename. Return None if there is none or the sink has no tables yet."""
    if rules is None:
        return None
    names = (pair for new, old in sink.renamed for pair in sink.stored_as(new, old).items())
    return next(
        (f"{o} has not been renamed to {n} yet" for n, o in names if not _is_recorded(o, n, from_rules(rules))), None
    )


def find(
    conn: Connection,
    pipeline: str,
    sink: Sink,
    existing: Mapping[Relation, Mapping[str, Any]],
    history: Sequence[Rename],
) -> tuple[list[Rename], list[Renamed]]:
    """Return the renames to record, and (table, old, new) for each column to alter.

    `existing` has the columns of the existing tables. New tables are created with the new names. A user's table is
    never altered: the rename is only recorded once the user has made it.

    Raises NotMigrated if a rename is impossible, an unfinished transaction uses the old names, or the spec declares a
    renamed column under its old name.
    """
    _check_outdated_names(sink, existing, history)
    to_alter: list[Renamed] = []
    new_renames: list[Rename] = []
    for new, old in sink.renamed:
        names = sink.stored_as(new, old)
        matches = _columns_to_rename(sink, existing, new, old, names)
        to_alter += matches
        new_renames += [
            [o, n] for n, o in names.items() if not _is_recorded(o, n, history) or any(f[1:] == (o, n) for f in matches)
        ]
    if existing and new_renames:
        _check_idle(conn, pipeline, sink)
    return new_renames, to_alter


def apply(conn: Connection, sink: Sink, renamed: Sequence[Renamed]) -> None:
    """Rename the columns. The caller has held the pipeline's lock since `find`."""
    if not renamed:
        return
    if sink.is_view and catalog.kind_of(conn, *sink.table):
        # Alter the view before the table, because readers lock them in that order.
        _alter(conn, sink.table, [(old, new) for _, old, new in renamed])
    for relation in map(catalog.relation_of, sink.tables):
        _alter(conn, relation, [(old, new) for table, old, new in renamed if table == ".".join(relation)])
    for new, old in sink.renamed_indexes.items():
        rename_index(conn, catalog.relation_of(sink.tables[0]), old, new)


def _columns_to_rename(
    sink: Sink, existing: Mapping[Relation, Mapping[str, Any]], new: str, old: str, names: Mapping[str, str]
) -> list[Renamed]:
    """Return the columns that still have the old name."""
    matches: list[Renamed] = []
    exists = not existing
    for relation, columns in existing.items():
        table = ".".join(relation)
        for new_name, old_name in names.items():
            if old_name in columns and new_name in columns:
                raise NotMigrated(
                    f"sink {sink.name!r}: cannot rename {old_name} to {new_name} because {table} has both columns. "
                    "Remove the entry from renamed if the rename is complete, or give the new column an unused name."
                )
            if old_name in columns and sink.brings_table:
                raise NotMigrated(
                    f"sink {sink.name!r}: {table} still has column {old_name}, and ratchet never alters an existing "
                    f"table. Run ALTER TABLE {sql_name(*relation)} RENAME COLUMN {sql_name(old_name)} TO "
                    f"{sql_name(new_name)}, and migrate again."
                )
            exists = exists or old_name in columns or new_name in columns
            if old_name in columns:
                matches.append((table, old_name, new_name))
    if not exists:
        raise NotMigrated(
            f"sink {sink.name!r}: cannot rename {old} to {new} because column {old} does not exist. Use the column's "
            "current name in renamed."
        )
    return matches


def _is_recorded(old: str, new: str, history: Sequence[Rename]) -> bool:
    """Return whether the latest rename that involves `new` is the one from `old`."""
    last = next((rename for rename in reversed(history) if new in rename), None)
    return last is not None and list(last) == [old, new]


def _check_outdated_names(
    sink: Sink, existing: Mapping[Relation, Mapping[str, Any]], history: Sequence[Rename]
) -> None:
    """Raise NotMigrated if the spec declares a renamed column under its old name only."""
    declared = {c.name for c in sink.written}
    known = declared | {old_name for new, old in sink.renamed for old_name in sink.stored_as(new, old).values()}
    for relation, columns in existing.items():
        for name in sorted(declared - columns.keys()):
            new_name = current_name(name, history)
            if new_name in columns and new_name not in known:
                raise NotMigrated(
                    f"sink {sink.name!r}: column {name} of {'.'.join(relation)} was renamed to {new_name}. Deploy a "
                    f"spec that declares {new_name}, or undo the rename with renamed={{'{name}': '{new_name}'}}."
                )


def _check_idle(conn: Connection, pipeline: str, sink: Sink) -> None:
    """Raise NotMigrated if a transaction that started with the old names is unfinished."""
    c = transactions.c
    conditions = (c.pipeline == pipeline, is_in(State.OPEN, State.PREPARED))
    row = Transaction.one_or_none(
        conn.execute(select(transactions).where(*conditions).order_by(c.txid, c.revision).limit(1))
    )
    if row is None:
        return
    pairs = ", ".join(f"{old} to {new}" for new, old in sink.renamed)
    raise NotMigrated(
        f"sink {sink.name!r}: cannot rename {pairs} while {row}, which started with the old name, is {row.state}. "
        f"Pause the DAG, commit the transaction with the previous spec or run `ratchet abort {pipeline} {row.txid} "
        "--reason …`, and migrate again."
    )


def _alter(conn: Connection, relation: Relation, columns: Iterable[tuple[str, str]]) -> None:
    """Rename columns of a table or view, ignoring repeated pairs."""
    kind = sql.SQL("view" if catalog.kind_of(conn, *relation) == "v" else "table")
    for old, new in dict.fromkeys(columns):
        names = sql.Identifier(*relation), sql.Identifier(old), sql.Identifier(new)
        catalog.driver(conn).execute(sql.SQL("alter {} {} rename column {} to {}").format(kind, *names))
