"""Kafka record batches, mutated before compression, after it or in the header, and then given a valid checksum."""

from __future__ import annotations

from random import Random
from typing import Any

import crc32c

from ratchet.errors import RatchetError
from ratchet.source.fetch.arrow import Decoder, java_text
from ratchet.source.fetch.batches import Place, frames_of
from tests.fuzz.cases import EDGES, Case, mutate
from tests.source import batches as plain

_BASE, _PRODUCER = 100, 7
_DECODER = Decoder(batch_bytes=2**20)


def generate(random: Random) -> Case:
    def field() -> bytes | None:
        return random.choice((None, b"", random.randbytes(3), b"value" * random.randrange(40)))

    records = [
        plain.Record(2 * n, field(), field(), random.choice(EDGES), ((b"name", field()),) * random.randrange(3))
        for n in range(random.randint(1, 6))
    ]
    batch = plain.Batch(_BASE, records, random.randrange(5), attributes=plain.TRANSACTIONAL, producer=_PRODUCER)
    layer = random.choice(("records", "records", "records", "compressed", "header", "marker"))

    def damage(name: str, data: bytes) -> bytes:
        return mutate(random, data) if name == layer else data

    payload = damage("records", b"".join(map(plain.written, records)))
    packed = damage("compressed", plain.compressed(payload, batch.codec, random.random() < 0.5))
    whole = plain.sealed(batch, packed, len(records))
    first = _repair(damage("header", whole[: plain.HEADER.size]) + whole[plain.HEADER.size :])
    marker = _repair(damage("marker", plain.marker(batch.end, _PRODUCER, commit=False).bytes()))
    options: dict[str, Any] = {"from": _BASE + random.randrange(len(records)), "aborted": layer == "marker"}
    if layer == "records":
        options |= {"payload": payload.hex(), "count": len(records), "last": records[-1].at}
    return Case([first + marker], options)


def _repair(batch: bytes) -> bytes:
    return batch[:17] + crc32c.crc32c(batch[21:]).to_bytes(4, "big") + batch[21:]


def check(case: Case) -> int:
    start, aborted = case.options["from"], [(_PRODUCER, _BASE)] * case.options["aborted"]
    rows: list[Any] | None = []
    try:
        for batch in _DECODER.decode(frames_of(Place("t", 0), case.inputs[0], start), aborted, start, 2**62, 0, 0):
            batch.validate(full=True)
            rows += zip(*batch.select(["_offset", "_key", "_value", "_headers"]).to_pydict().values(), strict=True)
    except RatchetError:
        rows = None
    if "payload" in case.options:
        assert rows == _expected(case.options)
    return rows is not None


def _expected(options: dict[str, Any]) -> list[Any] | None:
    try:
        records = plain.read(bytes.fromhex(options["payload"]), options["count"], options["last"])
    except plain.Malformed:
        return None
    return [
        (_BASE + r.at, r.key, r.value, [{"key": java_text(key), "value": value} for key, value in r.headers] or None)
        for r in records
        if _BASE + r.at >= options["from"]
    ]
