"""The dry runs of `replay` and `release`, which process records, and their comparison with the committed revision."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from copy import deepcopy
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any

import pyarrow as pa

from ratchet.errors import RatchetError
from ratchet.ledger.work import SliceWork
from ratchet.operate.replays import diff as replay_diff
from ratchet.operate.replays import plan as replay_plan
from ratchet.operate.replays import release
from ratchet.sinks.lookup import sinks_of
from ratchet.sinks.revisions.comparison import SinkDifference
from ratchet.spark.writing import Encoding
from ratchet.spec.pipeline import DEAD_LETTERS

from .dry_runs import predict
from .oracle import DIRECT, KEYED, Database, Oracle, Sink
from .records import Row

if TYPE_CHECKING:
    from .steps import Operator


@dataclass
class Preview:
    """`result` is None if the dry run refused the transaction."""

    txid: int
    revision: int
    before: Database
    is_next: bool
    """Whether no other revision of the transaction was queued or running."""
    result: replay_diff.Difference | release.Trial | None = None


def preview_replay(operator: Operator, txid: int, **options: bool) -> Preview:
    preview = _start(operator, txid)

    def reprocess(works: Sequence[SliceWork], take: replay_diff.RowConsumer) -> None:
        outputs, ranges = _outputs(operator, preview, works), tuple(r for work in works for r in work.ranges)
        for sink in sinks_of(operator.spec):
            for table in (each[sink.name] for each in outputs if sink.name in each):
                parts = Encoding(sink, ranges, operator.spec.private)(iter(table.to_batches()))
                take(sink, (part["part"][0].as_py() for part in parts))

    def dry_run() -> Any:
        with operator.ledger.snapshot() as conn:
            selection = replay_plan.Selection(txids=range(txid, txid + 1), **options)
            plan = replay_plan.plan(conn, operator.spec, selection, operator.kafka_offsets)
        if (any(operator.db.log_start) or selection.stale) and not plan.txids:
            # Only the plan asks Kafka for its offsets, and leaves out stopped replays.
            return txid, plan.problems
        (result,) = replay_diff.differences(operator.ledger, operator.spec, reprocess, txid, txid, **options)
        assert bool(plan.txids) != isinstance(result, tuple), f"the dry run contradicts itself: {plan} and {result}"
        return result

    return _finish(preview, predict(operator, dry_run))


def preview_release(operator: Operator, txid: int, **options: bool) -> Preview:
    preview = _start(operator, txid)

    def failing(works: Sequence[SliceWork]) -> Counter[str]:
        tables = [each[DEAD_LETTERS] for each in _outputs(operator, preview, works) if DEAD_LETTERS in each]
        return Counter(error for table in tables for error in table["error"].to_pylist())

    trials = release.trials(operator.ledger, operator.spec, failing, txid, txid, "", **options)
    return _finish(preview, predict(operator, lambda: next(trials)))


def _start(operator: Operator, txid: int) -> Preview:
    rows = operator.query("select * from ratchet.transactions where txid = %s order by revision", txid)
    is_running = rows and rows[-1]["state"] not in ("COMMITTED", "VOIDED") and not rows[-1]["halted_at"]
    is_queued = operator.query("select 1 from ratchet.replays where txid = %s and given_up is null", txid)
    return Preview(txid, len(rows), deepcopy(operator.db), not (is_running or is_queued))


def _finish(preview: Preview, result: Any) -> Preview:
    return preview if isinstance(result, RatchetError | tuple) else replace(preview, result=result)


def _outputs(operator: Operator, preview: Preview, works: Sequence[SliceWork]) -> list[dict[str, pa.Table]]:
    """Process the values that the next revision will get, without telling the oracle."""
    oracle = deepcopy(operator.oracle)
    return [operator.outputs(work, oracle, preview.revision) for work in works]


def check_committed(preview: Preview, oracle: Oracle) -> None:
    """Compare a preview with the oracle's rows, which the sinks are known to equal."""
    result, txid = preview.result, preview.txid
    assert not result.fails, f"the revision was committed, but its dry run failed: {result.fails}"
    old, new = ({row[1:3] for row in db.letters if row.txid == txid} for db in (preview.before, oracle.db))
    if isinstance(result, release.Trial):
        assert result.good == len(old - new), f"{len(old - new)} dead letters were released, but not in {result}"
        return
    differences = {each.sink: each for each in result.sinks}
    if not result.repairs:
        assert _counts(differences[DEAD_LETTERS])[:4] == (len(old), len(new), len(new - old), len(old - new)), result
    for name, sink in oracle.written_sinks().items():
        before, after = _delta(preview.before.sinks[name], txid), _delta(sink, txid)
        if result.repairs:
            assert before == after, f"the dry run announced a repair, but {name} changed"
        elif name not in differences and sink.kind != DIRECT:
            assert before == after, f"the dry run omits {name}, which changed"
        elif sink.kind == DIRECT:
            assert name in result.not_compared, f"the dry run omits {name} silently"
        else:
            _check_difference(differences[name], before, after, private=oracle.db.variant.private)


def _counts(difference: SinkDifference) -> tuple[int, ...]:
    return difference.before, difference.after, difference.added, difference.removed, difference.changed


def _check_difference(difference: SinkDifference, before: dict, after: dict, *, private: bool) -> None:
    changed = sum(before[key] != after[key] for key in before.keys() & after)
    counts = len(before), len(after), len(after.keys() - before), len(before.keys() - after), changed
    assert _counts(difference) == counts, f"the dry run predicted {difference!r}, but {before} became {after}"
    for example in () if private else difference.examples:
        key = tuple(value for name, value in example.named.items() if name != "_n")
        for side, rows in enumerate((before, after)):
            shown = Row.of({name: values[side] for name, values in example.columns.items()})
            row = rows.get(key if len(key) > 1 else key[0], Row())
            assert all(a in (None, b) for a, b in zip(shown, row, strict=True)), f"{example!r} differs from {row}"


def _delta(sink: Sink, txid: int) -> dict[object, Row]:
    """Return a transaction's contribution, by position or key."""
    rows = [row for row in sink.inputs if row.txid == txid]
    if sink.kind not in KEYED:
        return {row[1:3]: row for row in rows}
    if not sink.kind.startswith("Upsert"):
        return {sink.key(row): row for row in Sink(sink.kind, inputs=rows).rows()}
    # A deletion stays in the delta.
    ordered = sorted(rows, key=lambda row: (sink.kind != "Upsert" and row.amount, row))
    return {sink.key(row): row for row in ordered}
