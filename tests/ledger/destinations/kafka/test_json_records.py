"""Kafka's JSON records have the bytes and the order of a complete rendering in SQL."""

from __future__ import annotations

import random
import threading
from collections.abc import Iterator
from dataclasses import dataclass, replace

import psycopg
import pytest
from psycopg import sql

from ratchet.destinations import offset_groups, row_ids, streams
from ratchet.destinations.content import Change, Content, TrialEnded
from ratchet.destinations.kafka.avro import AvroSerializer
from ratchet.destinations.kafka.avro_schema import schema_of
from ratchet.destinations.kafka.envelope import Envelope
from ratchet.destinations.kafka.json_records import JsonSerializer
from ratchet.errors import DestinationRefused, StageMismatch
from ratchet.ledger.connection import Ledger
from ratchet.spec.columns import Column, parse_columns
from ratchet.spec.types import is_scalar
from ratchet.values.byte_arrays import concatenate, from_list
from tests.ledger.destinations import sql_reference
from tests.ledger.destinations.row_checks import EVERY_TYPE, Candidates, random_rows
from tests.ledger.destinations.typed import COLUMNS, cells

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
    monkeypatch.setattr(streams, "CHUNK_BYTES", 10_000)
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
    monkeypatch.setattr(offset_groups, "_GROUP_OFFSETS", 4)
    return replace(change, fields=tuple(column for column in change.fields if is_scalar(column.type)))


def envelope_of(content: Content, key: Column | None = None) -> Envelope:
    return Envelope.for_keyed("orders", 7, content.key) if content.key else Envelope.for_append("orders", 1, key)


def assembled(content: Content, key: Column | None = None) -> Iterator[Record]:
    def refused(header: str, reason: str) -> Exception:
        return DestinationRefused(f"{header}: {reason}")

    for records in JsonSerializer().records(content, envelope_of(content, key), refused):
        yield from zip(records.values.to_pylist(), records.keys.to_pylist(), records.headers.to_pylist(), strict=True)


def rendered(content: Content, key: Column | None = None) -> list[Record]:
    value = sql_reference.json_of(content.fields)
    if isinstance(content, Change):
        header = '{"pipeline":"orders","txid":1,"source":%s,"partition":%s,"offset":%s,"n":%s}'
        header = sql.SQL("format({}, _source, _partition, _offset, _n)").format(header)
        expressions = [value, sql_reference.key_of(key) if key else sql.NULL, header]
        order = sql.SQL("_partition, _offset, _n")
    else:
        value = sql.SQL("case when _txid is not null then {} end").format(value)
        header = sql.SQL("format({}, coalesce(_txid::text, 'null'))").format('{"pipeline":"orders","step":7,"txid":%s}')
        keys = sql_reference.json_of(content.key) if content.key[1:] else sql_reference.key_of(content.key[0])
        expressions = [value, keys, header]
        order = sql.SQL(", ").join(sql.Identifier(column.name) for column in content.key)
    named = [sql.SQL("{} as {}").format(each, sql.Identifier(f"_{n}")) for n, each in enumerate(expressions)]
    query = sql.SQL("select {} from {} order by {}").format(sql.SQL(", ").join(named), content._rows, order)
    return [
        tuple(cell.encode() if isinstance(cell, str) else cell for cell in row) for row in content.conn.execute(query)
    ]


@pytest.mark.all
@pytest.mark.invariant("I1")
def test_every_type_matches_with_every_key(change: Change, grouped: Change):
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


@pytest.mark.all
@pytest.mark.parametrize("seed", range(3))
def test_random_rows_columns_and_layouts_match(ledger_url: str, conn: psycopg.Connection, monkeypatch, seed: int):
    dice = random.Random(seed)
    rows = [cells(dice) for _ in range(300)]
    for row in rows[::2]:
        row["t"] = "".join(dice.choices([*TEXTS, "\xff"], k=dice.randrange(5)))
        row |= {name: round(dice.uniform(-9, 9), dice.randrange(17)) * 10.0 ** dice.randint(-20, 20) for name in "fd"}
        # Epoch numbers are not limited to four-digit years.
        row |= {name: dice.randrange(-(2**57), 2**62) for name in ("tse", "tmi", "tmc", "tna")}
    with Ledger(ledger_url) as ledger:
        sink = Candidates(ledger, COLUMNS, rows).sink
    statement = sql.SQL("create table shuffled as select * from {} order by md5((_offset + {})::text)")
    conn.execute(statement.format(sql.Identifier(*sink.home), seed))
    conn.execute(
        "update shuffled set _writer = 1, _source = %s, _partition = mod(_offset / 2, %s), "
        "_n = mod(_offset, 2), _offset = _offset / 2 * %s",
        [seed, 1 + 6 * seed, 30**seed],
    )
    for _ in range(15):
        monkeypatch.setattr(streams, "CHUNK_BYTES", dice.choice([3_000, 30_000, 1 << 20]))
        monkeypatch.setattr(offset_groups, "MIN_ROWS", dice.choice([1, 1, 1_000]))
        monkeypatch.setattr(offset_groups, "_GROUP_OFFSETS", dice.choice([1, 16, 1_024]))
        monkeypatch.setattr(offset_groups, "_FETCH_GROUPS", dice.choice([2, 500]))
        fields = tuple(dice.sample(sink.declared, dice.choice([1, 5, len(sink.declared)])))
        key = dice.choice([None, *(column for column in fields if is_scalar(column.type))])
        change = Change(conn, ("public", "shuffled"), 1, fields, 0, False, len(rows), (1,))
        expected = rendered(change, key)
        conn.execute("set client_encoding = 'LATIN1'; set bytea_output = 'escape'; set timezone = 'Asia/Kolkata'")
        assert list(assembled(change, key)) == expected


def test_avro_records_have_the_same_keys_for_every_key_type(grouped: Change):
    grouped.conn.execute("update shuffled set d = ('{NaN,Infinity,-Infinity}'::float[])[_n + 1] where _partition = 5")
    for column in grouped.fields:
        change = replace(grouped, fields=(column,))
        serializer = AvroSerializer(change.fields, schema_of("row", change.fields), 1)
        (records,) = serializer.records(change, envelope_of(change, column), lambda _, why: DestinationRefused(why))
        actual = zip(records.keys.to_pylist(), records.headers.to_pylist(), strict=True)
        assert list(actual) == [record[1:] for record in rendered(change, column)], column.name
        keyed = Keyed(grouped.conn, grouped.relation, 1, (column,), key=(column,))
        (records,) = serializer.records(keyed, envelope_of(keyed), lambda _, why: DestinationRefused(why))
        assert records.keys.to_pylist() == [key for _, key, _ in rendered(keyed)], column.name


def test_postgres_sorts_groups_instead_of_rows(grouped: Change):
    grouped.conn.execute(offset_groups._SETTINGS)
    query = offset_groups._groups_query(grouped._rows, grouped.columns)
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


def utf8(text: sql.Composable) -> list[streams.Stream]:
    return [streams.Stream(sql.SQL("textsend({})").format(text))]


@pytest.mark.slow
def test_large_values_do_not_enlarge_chunks(change: Change, grouped: Change):
    change.conn.execute("update shuffled set t = repeat('x', 4000), j = '1e3999' where _partition = 5")
    for column in parse_columns("t string, j json"):
        narrow = replace(change, fields=(column,))
        chunks = narrow.streamed(utf8(sql.SQL("coalesce({}::text, '')").format(sql.Identifier(column.name))))
        assert max(len(chunk.data[0]) for chunk in chunks) == 12_000
        assert list(assembled(narrow)) == rendered(narrow)


@pytest.mark.slow
def test_an_abandoned_or_failed_read_leaves_no_thread_or_cursor(grouped: Change):
    threads, chunks = set(threading.enumerate()), grouped.streamed(utf8(sql.SQL("_offset::text")))
    next(chunks)
    chunks.close()
    assert grouped.conn.execute("select name from pg_cursors").fetchall() == []
    chunks = grouped.streamed(utf8(sql.SQL("(1 / (15 - _partition))::text")))
    next(chunks)
    with pytest.raises(StageMismatch, match="its rows cannot be read"):
        list(chunks)
    assert set(threading.enumerate()) <= threads


def test_columns_with_several_null_masks_match(conn: psycopg.Connection):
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
