"""Kafka's JSON records have the bytes and the order of a complete rendering in SQL."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace

import psycopg
import pytest
from psycopg import sql

from ratchet.destinations import content as content_module
from ratchet.destinations import offset_groups, row_ids, sql_encoding
from ratchet.destinations.content import Change, Content, TrialEnded
from ratchet.destinations.kafka.avro import AvroSerializer
from ratchet.destinations.kafka.avro_schema import schema_of
from ratchet.destinations.kafka.byte_arrays import concatenate, from_list
from ratchet.destinations.kafka.json_records import JsonSerializer
from ratchet.destinations.kafka.serializers import Envelope
from ratchet.errors import DestinationRefused, StageMismatch
from ratchet.ledger.connection import Ledger
from ratchet.spec.columns import Column, parse_columns
from ratchet.spec.types import is_scalar

from .row_checks import EVERY_TYPE, Candidates, random_rows

Record = tuple[bytes | None, bytes | None, bytes]
TEXTS = [
    *map(chr, range(1, 128)),
    *(f"\x02{code}" for code in "denr.\x02\n"),
    "\x01\x02.",
    "\r\n",
    "\ufeff",
    "\\u0001",
    '\\"',
    "é\U0001f600",
]
ROWS = 150 + len(TEXTS)


@dataclass(frozen=True)
class Keyed(Content):
    """Rows of a keyed sink, of which every third is a deletion."""

    @property
    def _rows(self) -> sql.Composed:
        names = sql.SQL(", ").join(sql.Identifier(column.name) for column in self.fields)
        return sql.SQL("(select {}, nullif(_n, 0)::bigint as _txid from shuffled) state").format(names)


@pytest.fixture
def conn(ledger_url: str) -> Iterator[psycopg.Connection]:
    with psycopg.connect(ledger_url) as opened:
        yield opened


@pytest.fixture
def change(ledger_url: str, conn: psycopg.Connection, monkeypatch: pytest.MonkeyPatch) -> Change:
    """Rows of every type in random table order, with several partitions, rows per offset and chunks."""
    monkeypatch.setattr(content_module, "_CHUNK_BYTES", 10_000)
    with Ledger(ledger_url) as ledger:
        rows = Candidates(ledger, EVERY_TYPE, [*random_rows(150), *({"t": text} for text in TEXTS)])
    conn.execute(
        sql.SQL("create table shuffled as select * from {} order by md5(_offset::text)").format(
            sql.Identifier(*rows.sink.home)
        )
    )
    # The offsets cross 2^40, above which the first sort key no longer tells them apart.
    conn.execute(
        "update shuffled set _writer = 1, _partition = _offset % 4 * 5, _n = _offset / 4 % 3, "
        "_offset = (1::bigint << 40) - 10 + _offset / 12"
    )
    return Change(conn, ("public", "shuffled"), 1, rows.owner.fields, 0, False, ROWS, (1,))


@pytest.fixture
def grouped(change: Change, monkeypatch: pytest.MonkeyPatch) -> Change:
    """The scalar columns of `change`, with limits under which they are read in several groups per partition."""
    monkeypatch.setattr(offset_groups, "MIN_ROWS", 1)
    monkeypatch.setattr(offset_groups, "_MIN_OFFSETS", 2)
    monkeypatch.setattr(offset_groups, "_GROUP_BYTES", 10_000)
    scalars = replace(change, fields=tuple(column for column in change.fields if is_scalar(column.type)))
    assert offsets_per_group(scalars) == 4
    return scalars


def offsets_per_group(change: Change) -> int | None:
    return offset_groups.offsets_per_group(change.conn, change._rows, change.columns, change.rows)


def assembled(content: Content, key: Column | None = None) -> Iterator[Record]:
    def refused(header: str, reason: str) -> Exception:
        return DestinationRefused(f"{header}: {reason}")

    for records in JsonSerializer().records(content, Envelope("orders", 7, key), refused):
        yield from zip(records.values.to_pylist(), records.keys.to_pylist(), records.headers.to_pylist(), strict=True)


def rendered(content: Content, key: Column | None = None) -> list[Record]:
    value = sql_encoding.json_of(content.fields)
    if isinstance(content, Change):
        expressions = [value, *sql_encoding.append_key_and_header(key, "orders", 1)]
        order = sql.SQL("_partition, _offset, _n")
    else:
        value = sql.SQL("case when _txid is not null then {} end").format(value)
        expressions = [value, *sql_encoding.keyed_key_and_header(content.key, "orders", 7)]
        order = sql.SQL(", ").join(sql.Identifier(column.name) for column in content.key)
    named = [sql.SQL("{} as {}").format(each, sql.Identifier(f"_{n}")) for n, each in enumerate(expressions)]
    query = sql.SQL("select {} from {} order by {}").format(sql.SQL(", ").join(named), content._rows, order)
    return [
        tuple(cell.encode() if isinstance(cell, str) else cell for cell in row) for row in content.conn.execute(query)
    ]


@pytest.mark.invariant("I1")
def test_every_type_matches_with_every_key(change: Change, grouped: Change):
    assert offsets_per_group(change) is None
    assert list(assembled(change)) == rendered(change)
    for key in grouped.fields:
        assert list(assembled(grouped, key)) == rendered(grouped, key), key.name


def test_rows_and_deletions_of_a_keyed_sink_match(change: Change):
    columns = {column.name: column for column in change.fields}
    change.conn.execute("update shuffled set i = _offset % 1000 * 100 + _partition * 3 + _n")
    for names in (["i"], ["t", "y", "d", "i"]):
        keyed = Keyed(change.conn, change.relation, 1, change.fields, key=tuple(columns[name] for name in names))
        records = list(assembled(keyed))
        assert records == rendered(keyed)
        assert 0 < sum(value is None for value, _, _ in records) < ROWS


def test_avro_records_have_the_same_keys_for_every_key_type(grouped: Change):
    for column in grouped.fields:
        keyed = Keyed(grouped.conn, grouped.relation, 1, (column,), key=(column,))
        serializer = AvroSerializer(keyed.fields, schema_of("row", keyed.fields), 1)
        batches = serializer.records(keyed, Envelope("orders", 7, None), lambda _, why: DestinationRefused(why))
        keys = [key for batch in batches for key in batch.keys.to_pylist()]
        assert keys == [key for _, key, _ in rendered(keyed)], column.name


def test_postgres_sorts_groups_instead_of_rows(grouped: Change):
    query, _ = grouped._text_query(sql.Identifier("t"))
    ((plans,),) = grouped.conn.execute(sql.SQL("explain (format json) ") + query)
    top = plans[0]["Plan"]
    assert (top["Node Type"], top["Plans"][0].get("Strategy")) == ("Sort", "Hashed")


def test_groups_handle_skipped_and_missing_rows(grouped: Change):
    query = sql.SQL("select {} from shuffled order by _partition, _offset, _n limit 1")
    skipped = grouped.conn.execute(query.format(row_ids.expression((), grouped.fields))).fetchone()
    assert list(assembled(replace(grouped, skipped=skipped, rows=ROWS - 1))) == rendered(grouped)[1:]
    with pytest.raises(StageMismatch, match=f"has {ROWS - 1} rows for it, but the ledger records {ROWS}"):
        list(assembled(replace(grouped, skipped=skipped)))


def test_records_stop_at_a_bad_row_or_trial_limit(grouped: Change):
    expected, records = rendered(grouped), []
    with pytest.raises(TrialEnded):
        records.extend(assembled(replace(grouped, trial=range(5, 8))))
    assert records == expected[5:8]
    grouped.conn.execute("update shuffled set d = 'NaN' where _partition = 5 and _n > 0")
    first = next(at for at, record in enumerate(expected) if b'"partition":5' in record[2]) + 1
    records.clear()
    with pytest.raises(DestinationRefused) as raised:
        records.extend(assembled(grouped))
    assert records == expected[:first]
    assert str(raised.value).startswith(f"{expected[first][2].decode()}: column d has a value that JSON cannot")


@pytest.mark.parametrize("update", ["t = repeat('x', 5000)", "_n = 100", "_source = 100"])
@pytest.mark.slow
def test_oversized_group_falls_back_to_sorting(grouped: Change, update: str):
    statement = sql.SQL("update shuffled set {} where ctid = (select min(ctid) from shuffled)")
    grouped.conn.execute(statement.format(sql.SQL(update)))
    assert offsets_per_group(grouped) is None


def test_oversized_commit_falls_back_to_sorting(grouped: Change, monkeypatch: pytest.MonkeyPatch):
    monkeypatch.setattr(offset_groups, "_STEP_BYTES", 10_000)
    assert offsets_per_group(grouped) is None


def test_columns_beyond_the_argument_limit_match(conn: psycopg.Connection):
    cells = [sql.SQL("nullif(g, {}) as {}").format(number % 7, sql.Identifier(f"c{number}")) for number in range(200)]
    statement = sql.SQL(
        "create table wide as select {}, 'a' || g as s, 1 as _txid, 1 as _writer, 1 as _source, 0 as _partition, "
        "g::bigint as _offset, 0 as _n from generate_series(0, 4) g"
    )
    conn.execute(statement.format(sql.SQL(", ").join(cells)))
    fields = parse_columns(", ".join([*(f"c{number} int" for number in range(200)), "s string"]))
    wide = Change(conn, ("public", "wide"), 1, fields, 0, False, 5, (1,))
    assert list(assembled(wide)) == rendered(wide)


@pytest.mark.parametrize("texts", [[b"ab", b"ab", b"ab"], [b"ab", b"a", b"bab"], [b"ab", b"ab", b"ac"], [b"", None]])
def test_only_constant_columns_are_merged(texts: list[bytes | None]):
    assert concatenate(b"<", from_list(texts), b">").to_pylist() == [b"<" + (text or b"") + b">" for text in texts]
