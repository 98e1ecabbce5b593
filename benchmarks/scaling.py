"""CPU time of loading a spec and running records through it, at one size and at ten times that size.

    python -m benchmarks.scaling [DIMENSION ...]

No server is involved. Linear cost gives a ratio of about 10 or less.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Sequence
from functools import partial
from time import process_time

import pyarrow as pa

from ratchet import Append, Avro, Csv, Json, Pipeline, Protobuf, Topic
from ratchet.formats.port import Format
from ratchet.source.fetch.arrow import Decoder
from ratchet.source.fetch.batches import Place, frames_of
from ratchet.spec.columns import parse_columns
from ratchet.testing import run
from tests.source.batches import SNAPPY, ZSTD, Batch, Record

Work = Callable[[], object]
RECORDS = 20


def _pipeline(value: Callable[[], Format], records: Sequence[bytes], transform: str | None = None) -> Work:
    def work() -> None:
        parse_columns.cache_clear()
        source = Topic("scaling", value=value())
        # A PostgreSQL table has at most 1,600 columns.
        columns = list(map(str, source.columns))
        sinks = [Append(f"s{n}", columns=", ".join(columns[n : n + 1000])) for n in range(0, len(columns), 1000)]
        result = run(Pipeline(name="scaling", source=source, transform=transform, sinks=[*sinks]), records)
        assert len(result["s0"]) >= len(records) and not result.dead_letters, result.dead_letters

    return work


def _columns(kind: str, size: int) -> Work:
    names = [f"c{n}" for n in range(size)]
    columns, row = ", ".join(f"{name} int" for name in names), dict.fromkeys(names, 1)
    avro = {"type": "record", "name": "Row", "fields": [{"name": name, "type": "int"} for name in names]}
    proto = "".join(f"int32 {name} = {number};" for number, name in enumerate(names, 1))
    value, record = {
        "json": (partial(Json, columns), json.dumps(row)),
        "absent": (partial(Json, columns), json.dumps({f"other_{name}": 1 for name in names})),
        "struct": (partial(Json, f"s struct<{columns.replace(' int', ': int')}>"), json.dumps({"s": row})),
        "csv": (partial(Csv, columns, names=",".join(names)), ",".join("1" * size)),
        "avro": (partial(Avro, columns, schema=json.dumps(avro)), "\x02" * size),
        "protobuf": (partial(Protobuf, columns, schema=f'syntax="proto3"; message R {{{proto}}}', message="R"), "\b\1"),
    }[kind]
    return _pipeline(value, [record.encode()] * RECORDS)


def _record_bytes(size: int) -> Work:
    return _pipeline(partial(Json, "text string"), [json.dumps({"text": "a" * size}).encode()])


def unchanged(records: pa.Table) -> dict[str, pa.Table]:
    return {"s0": records}


def _rows(transform: str | None, size: int) -> Work:
    return _pipeline(partial(Json, "id int", rows="array"), [json.dumps([{"id": 1}] * size).encode()], transform)


def _nesting(size: int) -> Work:
    return _pipeline(partial(Json, "a json"), [b'{"a":' * size + b"1" + b"}" * size] * 200)


def _batch_bytes(codec: int, size: int) -> Work:
    data = Batch(0, [Record(n, bytes(1000)) for n in range(size // 1000)], codec, framed=True).bytes()
    return lambda: list(Decoder().decode(frames_of(Place("scaling", 0), data, 0), (), 0, size, 0, 0))


DIMENSIONS: dict[str, tuple[Callable[[int], Work], int]] = {
    **{f"columns-{kind}": (partial(_columns, kind), 300) for kind in "json absent struct csv avro protobuf".split()},
    "record-bytes": (_record_bytes, 1_000_000),
    "rows-per-record": (partial(_rows, None), 10_000),
    "rows-with-transform": (partial(_rows, "benchmarks.scaling:unchanged"), 10_000),
    "nesting": (_nesting, 10),
    "batch-bytes-zstd": (partial(_batch_bytes, ZSTD), 5_000_000),
    "batch-bytes-snappy": (partial(_batch_bytes, SNAPPY), 5_000_000),
}


def _seconds(work: Work) -> float:
    started = process_time()
    work()
    return process_time() - started


def main(names: Sequence[str]) -> None:
    """Print a Markdown table with the best of three runs."""
    print("| Dimension | Size | CPU seconds | At ten times the size | Ratio |\n| --- | --- | --- | --- | --- |")
    for name in names or DIMENSIONS:
        prepare, size = DIMENSIONS[name]
        small, large = (min(map(_seconds, [prepare(each)] * 3)) for each in (size, 10 * size))
        print(f"| {name} | {size:,} | {small:.3f} | {large:.3f} | {large / small:.1f} |", flush=True)


if __name__ == "__main__":
    main(sys.argv[1:])
