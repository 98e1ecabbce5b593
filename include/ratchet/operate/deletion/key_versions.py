"""The versions of the keys that an erasure touches in an Upsert or a First."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from itertools import groupby
from typing import NamedTuple

import sqlalchemy as sa
from sqlalchemy import ColumnElement, Connection, Text, cast, func, select
from sqlalchemy.dialects.postgresql import ARRAY

from ratchet.errors import IllegalMove
from ratchet.ledger.requests import among
from ratchet.operate.deletion.record_keys import TextRows, Versioned, version_columns
from ratchet.operate.deletion.record_search import Location
from ratchet.protocol.kept.remaining_rows import LOCATION, Query, at_locations
from ratchet.protocol.revisions.applied import voted_of
from ratchet.sinks.change_table import ChangeTable
from ratchet.sinks.keys import same_keys
from ratchet.sinks.planning import lookup, opaque
from ratchet.sinks.types import DELETED
from ratchet.sinks.upsert import Upsert

Key = tuple[str | None, ...]
"""The values of a sink's key, as text."""


class Version(NamedTuple):
    at: Location
    is_deletion: bool
    has_value: bool
    """The stored row has the values of the erasure's conditions."""
    is_stored: bool
    is_recomputed: bool


class Masked(NamedTuple):
    """By how much `mask` has lowered the fingerprint of a delta."""

    txid: int
    sink_table: str
    revision: int
    difference: int


def read(
    conn: Connection,
    sink: Versioned,
    head: int,
    locations: Collection[Location],
    has_value: ColumnElement[bool],
    recomputed: TextRows,
) -> Iterator[tuple[Key, list[Version]]]:
    """Yield the keys of these records and rows, each with its versions. The winner is the first."""
    deltas, keys, columns = sink.delta, sink.key_names, version_columns(sink)
    delta_columns = {each.name: deltas.c.get(each.name, sa.false()) for each in columns}
    arrays = {name: func.unnest(cast(recomputed[name], ARRAY(Text))) for name in delta_columns}
    computed = select(*(cast(arrays[name], each.type).label(name) for name, each in delta_columns.items())).cte(
        "computed"
    )
    touched = sa.union(
        select(*deltas.c[*keys]).where(has_value, deltas.c._txid <= head),
        select(*at_locations(select(*deltas.c[*keys, *LOCATION]), locations).subquery().c[*keys]),
        select(*computed.c[*keys]),
    ).cte("touched")
    stored = select(
        *(each.label(name) for name, each in delta_columns.items()),
        func.coalesce(has_value, False).label("_has_value"),
        sa.true().label("_is_stored"),
    ).where(opaque(deltas.c._txid) <= head)
    searches = (stored.where(same_key) for same_key in same_keys(deltas, touched, keys))
    both = sa.union_all(lookup(touched, *searches), select(computed, sa.false(), sa.false())).subquery("both")
    identity = both.c[*keys, *LOCATION, "_n"]
    # A stored row takes precedence over its recomputation.
    number = func.row_number().over(partition_by=[*identity], order_by=both.c._is_stored.desc())
    is_recomputed = func.bool_or(~both.c._is_stored).over(partition_by=[*identity])
    rows = select(both, number.label("_number"), is_recomputed.label("_is_recomputed")).subquery("versions")
    flags = rows.c[DELETED.name, "_has_value", "_is_stored", "_is_recomputed"]
    query = select(*rows.c[LOCATION], *flags, *(cast(each, Text).label(None) for each in rows.c[*keys]))
    return _by_key(conn, query.where(rows.c._number == 1).order_by(*rows.c[*keys], *sink.precedence(rows)))


def _by_key(conn: Connection, query: Query) -> Iterator[tuple[Key, list[Version]]]:
    result = map(list, conn.execute(query, execution_options={"yield_per": 10_000}))
    for key, versions in groupby(result, key=lambda row: tuple(row[7:])):
        yield key, [Version(Location(*row[:3]), *row[3:7]) for row in versions]


def needed_deletions(
    versions: Sequence[Version], is_erased: Callable[[Location], bool], *, is_order_guessed: bool
) -> Iterator[Location]:
    """Yield the erased deletions that hide, or may hide, a row that stays."""
    hides_survivor = hides_row = False
    survivors = surviving_rows(versions, is_erased) if is_order_guessed else []
    for version in reversed(versions):
        hides_row |= not version.is_deletion
        if not is_erased(version.at):
            # A deletion that is not stored may be a dead letter.
            hides_survivor = not version.is_deletion or (hides_survivor and not version.is_stored)
        elif version.is_deletion:
            may_hide = any(not (each.is_stored and version.is_stored) for each in survivors)
            if hides_survivor or may_hide or not (hides_row or version.is_recomputed):
                yield version.at


def surviving_rows(versions: Sequence[Version], is_erased: Callable[[Location], bool]) -> list[Version]:
    return [each for each in versions if not (each.is_deletion or is_erased(each.at))]


def superseded_rows(versions: Sequence[Version], is_erased: Callable[[Location], bool]) -> list[Location]:
    """Return the erased rows that another version hides.

    Any of them may have been deleted: a delta lacks a deletion that its own transaction has superseded, and the
    votes may not list it.
    """
    stored = [each for each in versions if each.is_stored]
    return [each.at for each in stored[1:] if is_erased(each.at) and not each.is_deletion]


def mask(conn: Connection, pipeline: str, sink: Upsert, locations: Collection[Location]) -> list[Masked]:
    """Turn the hidden rows of erased records into deletions, so that no order of their replays can show them again.

    The table does not change. The caller holds the rows lock, and records the result with the erasure.
    """
    deltas, table, result = sink.delta, sink.target, list[Masked]()
    is_same_record = sa.tuple_(*table.c[LOCATION]) == sa.tuple_(*deltas.c[LOCATION])
    is_hidden = [~sa.exists().where(same, is_same_record) for same in same_keys(table, deltas, sink.key_names)]
    for txid, of_txid in groupby(sorted(locations), key=lambda at: at.txid):
        if (committed := voted_of(conn, pipeline, sink, txid)) is None:
            continue
        before = sink.current_fingerprint(conn, committed)
        for partition, records in groupby(of_txid, key=lambda at: at.partition):
            is_erased = deltas.c._partition == partition, among(deltas.c._offset, [at.offset for at in records])
            sink.blank(conn, deltas.c._txid == txid, *is_erased, *is_hidden)
        difference = before - sink.current_fingerprint(conn, committed)
        result.append(Masked(txid, ".".join(sink.table), committed.revision, difference))
    return result


def check_unchanged_values(
    conn: Connection,
    pipeline: str,
    sink: Upsert,
    masked: Collection[Location],
    erased: Mapping[int, Collection[tuple[int, int]]],
) -> None:
    """Raise IllegalMove if a row that stays has taken a value from a masked one. `erased` has positions by txid."""
    if not (masked and isinstance(sink, ChangeTable)):
        return
    versions = at_locations(select(*sink.delta.c[*sink.key_names, *LOCATION]), masked).subquery()
    keys = select(*versions.c[*sink.key_names]).distinct().subquery()
    for txid, partition, offset in sink.without_previous_value(conn, keys):
        if (partition, offset) not in erased.get(txid, ()):
            raise IllegalMove(
                f"{pipeline}: a row of {sink.name} from transaction {txid} has an unchanged large value from a record "
                "that would be erased, so nothing was erased. Snapshot the source table, and repeat the command."
            )
