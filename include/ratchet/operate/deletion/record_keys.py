"""Computes the sink keys of kept records. A delta lacks the rows that its own transaction has superseded."""

# PyArrow has no type annotations.
# pyright: reportUnknownMemberType=false, reportUnknownParameterType=false, reportUnknownLambdaType=false
# pyright: reportUnknownArgumentType=false, reportUnknownVariableType=false

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import redirect_stdout, suppress
from dataclasses import dataclass, field, replace
from io import StringIO

import numpy as np
import pyarrow as pa  # pyright: ignore[reportMissingTypeStubs]
import pyarrow.compute as pc
from sqlalchemy import Connection, select

from ratchet.errors import RatchetError
from ratchet.ledger.records import kept
from ratchet.ledger.records.record_erasures import Position
from ratchet.ledger.schema import slices, transactions
from ratchet.ledger.transactions import read_transaction
from ratchet.operate.deletion.record_conditions import sql_text
from ratchet.operate.deletion.record_formats import branch_of
from ratchet.operate.deletion.record_matcher import mask_of
from ratchet.operate.deletion.record_search import Location, Search
from ratchet.operate.replays.schemas import endpoints_for
from ratchet.protocol.revisions.applied import are_applied, voted_of
from ratchet.protocol.votes import vote_from_json
from ratchet.sinks import combined_deletions
from ratchet.sinks.encoding.forms import normalize
from ratchet.sinks.first import First
from ratchet.sinks.types import DELETED, POSITION, TXID
from ratchet.sinks.upsert import Upsert
from ratchet.source.kept import reader
from ratchet.spark.execution.intake import Intake
from ratchet.spark.servers import Servers
from ratchet.spec.columns import Column
from ratchet.spec.pipeline import Pipeline
from ratchet.transforms.kinds import spark_reason
from ratchet.transforms.tables import TableTransform, records
from ratchet.values.arrow import arrow_type

Versioned = First | Upsert
"""A sink in which one of a key's rows hides the others."""
TextRows = dict[str, list[str | None]]
"""Rows by column, as text."""
ListedKey = list[tuple[Location, bool]]
"""The records of a key, and whether each is a deletion."""
_MAX_ROWS = 1_000
"""Of a batch with more rows of other records, only each key's winning row and winning deletion are returned."""


def version_columns(sink: Versioned) -> list[Column]:
    """Return the columns that identify and order the versions of a key."""
    order = [each for each in sink.fields if isinstance(sink, Upsert) and each.name == sink.order]
    return [*sink.key_columns, *order, *POSITION, TXID, DELETED]


@dataclass
class Recomputed:
    """The `version_columns` of the matches, and of the records in their transactions that may share a key."""

    rows: TextRows = field(default_factory=TextRows)
    guessed: set[Location] = field(default_factory=set[Location])
    """The matches on which the transform could not run."""
    lacks_keys: bool = False
    """The source columns could not stand in for the transform's output."""


def recompute(conn: Connection, search: Search, sinks: Sequence[Versioned]) -> dict[str, Recomputed]:
    tables, result = {sink.name: list[pa.Table]() for sink in sinks}, {sink.name: Recomputed() for sink in sinks}
    for sink, rows, guessed in _rows(conn, search, sinks, matching=True):
        tables[sink.name] += [] if rows is None else [rows]
        result[sink.name].guessed.update(guessed)
        result[sink.name].lacks_keys |= rows is None
    matches = {name: pa.concat_tables(parts) for name, parts in tables.items() if parts}
    for sink, rows, _ in _rows(conn, search, [each for each in sinks if each.name in matches], matching=False):
        if rows is None:
            continue
        for name in sink.key_names:
            rows = rows.filter(pc.is_in(rows[name], matches[sink.name][name].unique()))
        tables[sink.name].append(rows if len(rows) <= _MAX_ROWS else _winners(sink, rows))
    for sink in sinks:
        result[sink.name].rows = {
            column.name: [sql_text(value) for part in tables[sink.name] for value in part[column.name].to_pylist()]
            for column in version_columns(sink)
        }
    return result


def listed_versions(conn: Connection, pipeline: str, sink: Versioned, txid: int) -> list[ListedKey] | None:
    """Return a transaction's `combined_deletions`, or None if its votes lack them."""
    committed, t, s = voted_of(conn, pipeline, sink, txid), transactions.c, slices.c
    revisions = [each.revision for each in committed.parts or [committed]] if committed and committed.applied else []
    same_epoch = s.pipeline == t.pipeline, s.txid == t.txid, s.epoch == t.epoch
    query = select(s.sinks[sink.name]).where(*same_epoch, *are_applied(pipeline, txid, txid), t.revision.in_(revisions))
    lists = [vote_from_json(each).deletions for each in conn.scalars(query) if each and each["rows"]]
    keys = (key for each in lists for key in combined_deletions.decode(each or ()))
    return None if None in lists else [[(Location(txid, *row[1:3]), bool(row[3])) for row in key] for key in keys]


def _rows(
    conn: Connection, search: Search, sinks: Sequence[Versioned], *, matching: bool
) -> Iterator[tuple[Versioned, pa.Table | None, list[Location]]]:
    """Yield batches of versions, each with the records for which they are only a guess."""
    spec, topics = search.spec, search.line.topics
    for txid, positions in search.by_txid().items() if sinks else ():
        servers = Servers({}, endpoints_for(conn, spec, txid, search.endpoints))
        intake = replace(Intake.of(spec, topics, servers, None), was_committed=True)
        txn_time = read_transaction(conn, spec.name, txid).txn_time
        deletions = {
            sink.name: {at for key in listed_versions(conn, spec.name, sink, txid) or () for at, flag in key if flag}
            for sink in sinks
        }
        for opened in intake.decode(_records(conn, spec.name, txid, positions, matching=matching)):
            if not len(opened.rows):
                continue
            if not (branch := branch_of(spec, topics.name(opened.rows["_partition"][0].as_py()))):
                continue
            rows = records(opened.rows, txn_time)
            outputs = _transform(branch, search, rows)
            for sink in sinks:
                if outputs is not None and sink.name in outputs:
                    yield sink, _versions(sink, outputs[sink.name], txid), []
                elif outputs is None and any(each.name == sink.name for each in branch.sinks):
                    # Assume that the transform passes the keys through.
                    places = zip(rows["_partition"].to_pylist(), rows["_offset"].to_pylist(), strict=True)
                    guessed = [Location(txid, *each) for each in places]
                    versions = _versions(sink, rows, txid, [at in deletions[sink.name] for at in guessed])
                    yield sink, versions, guessed if branch.transform else []


def _records(
    conn: Connection, pipeline: str, txid: int, positions: Sequence[Position], *, matching: bool
) -> Iterator[pa.RecordBatch]:
    manifest, (partitions, offsets) = kept.manifest(conn, pipeline, txid), np.array(positions, np.int64).T
    for entry, chunk in reader.chunks(conn, manifest) if manifest else ():
        mask = np.isin(chunk["_offset"].to_numpy(), offsets[partitions == entry.partition], invert=not matching)
        if mask.any():
            yield chunk.filter(pa.array(mask))


def _transform(branch: Pipeline, search: Search, rows: pa.Table) -> Mapping[str, pa.Table] | None:
    """Run the transform if this process can."""
    # Its output could quote the erased records, and would corrupt `--json`.
    with suppress(RatchetError), redirect_stdout(StringIO()):
        if not spark_reason(branch):
            return TableTransform(branch, search.endpoints)(rows)
    return None


def _versions(sink: Versioned, rows: pa.Table, txid: int, is_deletion: Sequence[bool] = ()) -> pa.Table | None:
    columns, values = version_columns(sink), dict(zip(rows.column_names, rows.columns, strict=True))
    if not set(sink.key_names) <= values.keys():
        return None
    values = {DELETED.name: pa.repeat(False, len(rows)), **values, TXID.name: pa.repeat(txid, len(rows))}
    if any(is_deletion):
        values[DELETED.name] = pc.or_(values[DELETED.name], pa.array(is_deletion))
    try:
        rows = pa.table({c.name: values.get(c.name, pa.nulls(len(rows))).cast(arrow_type(c.type)) for c in columns})
    except pa.ArrowException:
        return None
    for name in (each.name for each in rows.schema if pa.types.is_string(each.type)):
        # PostgreSQL cannot hold such a row.
        rows = rows.filter(pa.array(~mask_of(pc.match_substring(rows[name].combine_chunks(), "\0"))))
    return normalize(rows, columns, private=True)[0]


def _winners(sink: Versioned, rows: pa.Table) -> pa.Table:
    direction = "descending" if isinstance(sink, Upsert) else "ascending"
    rows = rows.sort_by([(name, direction) for name in rows.column_names if name not in sink.key_names])
    groups = rows.append_column("_rank", pa.array(np.arange(len(rows)))).group_by([*sink.key_names, DELETED.name])
    return rows.take(groups.aggregate([("_rank", "min")])["_rank_min"])
