"""Time patterns and maps of headers are converted by column, with the results of the exact reader."""

import json
import random
from datetime import UTC, datetime, timedelta

import pyarrow as pa
import pytest

from ratchet import Json, Topic
from ratchet.formats.columnar import text
from ratchet.formats.envelope import Envelope
from ratchet.formats.json import columns, decoder
from ratchet.source.port import HEADERS

from .test_local_times import batch_of

PATTERNS = ["%d/%m/%Y %H:%M:%S", "%m-%d-%Y %H:%M", "%d.%m.%Y", "%Y%m%dT%H%M%S", "%Y/%d/%m", "%Y-%m-%d_%H", "%H %d%m%Y"]
ODD = [None, "", 20260302, "2026-03-02", "2026-03-02T09:00:00Z", "2/3/2026 9:00:00", "30.02.2026", "01.01.0999"]


def opened(value, batch):
    result = Envelope(Topic("t", value=value)).open(batch)
    return result.rows["v"].to_pylist(), result.dead["error"].to_pylist()


def times(pattern):
    """Return texts around both clock changes in Berlin, of which a few are damaged or have another layout."""
    rng, texts = random.Random(pattern), [*ODD]
    for number in range(600):
        start = rng.choice([datetime(2026, 3, 29), datetime(2026, 10, 25), datetime(rng.randint(1000, 9999), 1, 1)])
        sent = (start + timedelta(seconds=rng.randrange(86_400 * rng.choice([1, 364])))).strftime(pattern)
        at = rng.randrange(len(sent))
        texts.append(sent if number % 25 else sent[:at] + rng.choice(["", " ", "6", "9", "\n"]) + sent[at + 1 :])
    return texts


@pytest.mark.slow(except_first=True)
@pytest.mark.parametrize("kind", ["timestamp", "date"])
@pytest.mark.parametrize("timezone", ["UTC", "Europe/Berlin"])
@pytest.mark.parametrize("pattern", PATTERNS)
def test_patterns_equal_the_exact_reader(kind, timezone, pattern, monkeypatch):
    value = Json(f"v {kind}", time_patterns=pattern, timezone=timezone)
    batch = batch_of([*({"v": sent} for sent in times(pattern)), {}])
    scanned = opened(value, batch)
    monkeypatch.setattr(decoder, "is_worth_scanning", lambda _: False)
    assert scanned == opened(value, batch)


def test_a_numeric_pattern_is_not_read_by_cell(monkeypatch):
    monkeypatch.delattr(columns, "convert_each")
    value = Json("v timestamp", time_patterns="%d/%m/%Y %H:%M", timezone="Europe/Berlin")
    batch = batch_of([{"v": "02/03/2026 10:00"}, {"v": None}])
    assert opened(value, batch) == ([datetime(2026, 3, 2, 9, tzinfo=UTC), None], [])


def with_headers(headers):
    batch = batch_of([json.dumps({"id": 1}).encode()] * len(headers))
    lists = [each and [{"key": key, "value": value} for key, value in each] for each in headers]
    return batch.set_column(batch.schema.get_field_index("_headers"), "_headers", pa.array(lists, HEADERS)).slice(1)


@pytest.mark.parametrize("kind", ["string", "bigint", "binary", "double", "timestamp"])
@pytest.mark.parametrize("odd", [[], [("a", b"1"), ("a", b"2")], [("a\0", b"1")], [("a", b"\xff")], [("a", b"1e999")]])
def test_header_maps_equal_the_exact_reader(kind, odd, monkeypatch):
    sent = b"2026-03-02T09:00:00Z" if kind == "timestamp" else b"7"
    value = Json(f"id int, v map<string, {kind}> from _headers")
    batch = with_headers([[("skipped", sent)], [("b", sent), ("a", None)], None, odd, [("é", sent)]])
    converted = opened(value, batch)
    monkeypatch.setattr(text, "header_maps", lambda *_: None)
    assert converted == opened(value, batch)


def test_plain_headers_are_not_read_by_cell(monkeypatch):
    monkeypatch.delattr("ratchet.formats.envelope.storable")
    batch = with_headers([[], [("b", b"1"), ("a", None)], []])
    assert opened(Json("id int, v map<string, int> from _headers"), batch) == ([[("b", 1), ("a", None)], []], [])
