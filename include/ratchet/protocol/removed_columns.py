"""Stops a replay that would clear the stored values of a column which an Append no longer declares."""

from __future__ import annotations

from collections.abc import Iterator

from sqlalchemy import ARRAY, BigInteger, ColumnElement, Connection, column, func, literal, select, tuple_

from ratchet.errors import ReplayLoss
from ratchet.ledger.records import record_erasures
from ratchet.ledger.transactions import read_line
from ratchet.ledger.work import counted
from ratchet.protocol.revisions.applied import voted_of
from ratchet.protocol.revisions.eligibility import Eligibility
from ratchet.sinks.lookup import sinks_of
from ratchet.sinks.revisions.comparison import cleared_values
from ratchet.spec.pipeline import DEAD_LETTERS, Pipeline


def check(conn: Connection, spec: Pipeline, txid: int, replaced: ColumnElement[bool] | None = None) -> None:
    """Raise ReplayLoss if replacing a transaction's rows would clear values. Callers skip this for an accepted loss.

    `replaced` selects the rows that the replay replaces, by default all. It applies to every Append, so write it with
    bare columns such as `column("_offset")`. The rows of erased records never count. A direct sink cannot be queried,
    so there any row of the transaction counts.
    """
    if not (losses := list(_losses(conn, spec, txid, replaced))):
        return
    line = read_line(conn, spec.name)
    # A repair only writes a direct sink's lost files again.
    if line and not Eligibility(conn, spec, line).repairs(txid):
        raise ReplayLoss(
            f"{spec.name}: replaying transaction {txid} would lose data: {'; '.join(losses)}. To keep the values, "
            f"declare the column again. To clear them, run `ratchet replay {spec.name} --from {txid} --accept-loss "
            "--reason …`, first with --dry-run"
        )


def _losses(conn: Connection, spec: Pipeline, txid: int, replaced: ColumnElement[bool] | None) -> Iterator[str]:
    for sink in (each for each in sinks_of(spec) if not each.key_columns and each.name != DEAD_LETTERS):
        committed = voted_of(conn, spec.name, sink, txid)
        if committed is None or not committed.rows:
            continue
        removed = sorted({each.name for each in committed.all_columns} - {each.name for each in sink.declared})
        if sink.is_direct:
            yield from (f"the removed column {sink.name}.{name} may have values" for name in removed)
        elif removed:
            conditions = [*_not_erased(conn, spec.name, txid), *(() if replaced is None else (replaced,))]
            for name, rows in cleared_values(conn, spec.name, sink, committed, *conditions).items():
                yield f"the removed column {sink.name}.{name} has a value in {counted(rows, 'row')}"


def _not_erased(conn: Connection, pipeline: str, txid: int) -> Iterator[ColumnElement[bool]]:
    erased = [each[1:] for each in record_erasures.unreplayed_records(conn, pipeline) if each[0] == txid]
    if erased:
        partitions, offsets = (literal(list(each), ARRAY(BigInteger)) for each in zip(*erased, strict=True))
        positions = select(func.unnest(partitions), func.unnest(offsets))
        yield tuple_(column("_partition"), column("_offset")).not_in(positions)
