"""Converting stored checksums, where format 2 hashes other columns than format 1 did.

A checksum is a sum of row hashes. It is adjusted by the difference between the rows' new and old hashes, and never
recomputed, so `ratchet verify` still reports rows that were altered before the upgrade.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection

from sqlalchemy import Connection, text

from ratchet.ledger.work import counted
from ratchet.operate.upgrade.format1.replacement import execute, names
from ratchet.sinks.checksum import MODULUS, row_hash
from ratchet.sinks.port import Sink
from ratchet.sinks.types import POSITION
from ratchet.spec.columns import parse_columns

_CONTENT = parse_columns("key binary, value binary, headers string, error string")
_FORMAT_1 = (*POSITION[:2], *_CONTENT)
_FORMAT_2 = (*parse_columns("timestamp timestamp"), *_CONTENT, *POSITION[:2])
_BATCH_ROWS = 1_000
_BATCHES_PER_REPORT = 100

_DEAD_LETTERS = text("""
select s.pipeline, s.txid, s.epoch, s.slice, d._partition, d._offset, d.key, d.value, d.headers, d.error
from (select pipeline, txid, max(epoch) as epoch from ratchet.transactions
    where state = 'COMMITTED' and applied is not null group by pipeline, txid) applied
join ratchet.slices s using (pipeline, txid, epoch)
join ratchet_delta.dead_letters d on d._pipeline = s.pipeline and d._txid = s.txid
where exists (select from jsonb_array_elements(s.ranges) r
    where d._partition = (r -> 0)::int and d._offset >= (r -> 1)::bigint and d._offset < (r -> 2)::bigint)
""")
_ADJUST_VOTE = text("""
update ratchet.slices set sinks = jsonb_set(sinks, array['dead_letters', 'checksum'],
    to_jsonb(mod((sinks -> 'dead_letters' ->> 'checksum')::numeric + :difference, :modulus)::text))
where pipeline = :pipeline and txid = :txid and epoch = :epoch and slice = :slice
""")
_ADJUST_FINGERPRINTS = """
update ratchet.transactions t set applied = jsonb_set(applied, array[{1}, 'fingerprint'],
    to_jsonb(mod(mod((applied -> {1} ->> 'fingerprint')::numeric + d.difference, {2}) + {2}, {2})::text))
from (select _txid, sum(hash_record_extended(row({4}), 0)) - sum(hash_record_extended(row({5}), 0)) as difference
    from {3} group by _txid) d
where t.pipeline = {0} and t.txid = d._txid and t.applied -> {1} ? 'fingerprint'
    and t.txid > (select compacted from ratchet.pipelines where pipeline = {0})
    and t.revision = (
        select max(revision) from ratchet.transactions where pipeline = {0} and txid = t.txid and applied ? {1})
"""


def convert_dead_letters(conn: Connection, say: Callable[[str], None]) -> None:
    """Adjust each slice's checksum of its dead letters, which gained a timestamp and changed their column order."""
    execute(conn, "analyze ratchet.transactions, ratchet.slices, ratchet_delta.dead_letters")
    result = conn.execute(_DEAD_LETTERS, execution_options={"yield_per": _BATCH_ROWS})
    for number, batch in enumerate(result.partitions(_BATCH_ROWS), 1):
        differences = Counter[tuple[str, int, int, int]]()
        for pipeline, txid, epoch, part, partition, offset, *content in batch:
            old = row_hash(_FORMAT_1, (partition, offset, *content))
            new = row_hash(_FORMAT_2, (None, *content, partition, offset))
            differences[pipeline, txid, epoch, part] += new - old
        votes = [
            {"pipeline": pipeline, "txid": txid, "epoch": epoch, "slice": part, "difference": difference % MODULUS}
            for (pipeline, txid, epoch, part), difference in differences.items()
        ]
        conn.execute(_ADJUST_VOTE, [{**vote, "modulus": MODULUS} for vote in votes])
        if number % _BATCHES_PER_REPORT == 0:
            total = (number - 1) * _BATCH_ROWS + len(batch)
            say(f"ledger: converted the checksums of {counted(total, 'dead letter')}")


def convert_fingerprints(conn: Connection, pipeline: str, sink: Sink, old_columns: Collection[str]) -> None:
    """Adjust the fingerprints of a keyed sink's copied deltas. Format 1 hashed `_txid`, and did not store `_n`."""
    new = [column.name for column in sink.written if column.name in old_columns or column.name == "_n"]
    old = [*(name for name in new if name != "_n"), "_txid"]
    execute(conn, _ADJUST_FINGERPRINTS, pipeline, sink.name, MODULUS, sink.home, names(new), names(old))
