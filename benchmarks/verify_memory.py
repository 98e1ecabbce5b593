"""Measures the peak memory and duration of `ratchet verify --destinations --contents`.

One sink delivers the same rows to each chosen destination. The command then runs in a process of its own.
"""

from __future__ import annotations

import argparse
import json
import os
import re
import subprocess
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np
import pyarrow as pa

from benchmarks.harness import lakes
from ratchet import Append, Files, First, Json, Pipeline, Table, Topic
from ratchet.testing import Endpoint, Sandbox

KINDS = ("table", *lakes.KINDS, "csv", "json")
LIMIT_MIB = 500
_ROWS_PER_RECORD, _RECORDS_PER_COMMIT = 1_000, 1_000
_KEY, _VALUES = "id bigint not null", "customer string, amount decimal(22,2), score double, at timestamp"
# A child's ru_maxrss starts at its parent's, and VmHWM does not.
_COMMAND = """import atexit, runpy, sys
atexit.register(lambda: sys.stderr.write(open("/proc/self/status").read()))
runpy.run_module("ratchet", run_name="__main__")"""


def expand(records: pa.Table) -> dict[str, pa.Table]:
    """Turn each record into many rows, whose random values compress badly."""
    rows = records.take(np.repeat(np.arange(len(records)), _ROWS_PER_RECORD))
    ids = rows["block"].to_numpy() * _ROWS_PER_RECORD + np.arange(len(rows)) % _ROWS_PER_RECORD
    random = np.random.default_rng(ids[:1].tolist())
    columns = {
        "_n": pa.array(ids % _ROWS_PER_RECORD, pa.int32()),
        "id": pa.array(ids),
        "customer": pa.array(random.integers(10**18, size=len(ids))).cast(pa.string()),
        "amount": pa.array(random.integers(-(10**6), 10**6, len(ids))).cast(pa.decimal128(22, 2)),
        "score": pa.array(random.random(len(ids))),
        "at": pa.array(random.integers(10**15, size=len(ids)), pa.timestamp("us", "UTC")),
    }
    return {"measured": pa.table({name: rows[name] for name in ("_partition", "_offset")} | columns)}


def spec_of(folder: str, kinds: Sequence[str], keyed: bool) -> Pipeline:
    """Build the pipeline, whose files are all in the folder."""
    destinations = {
        "table": Table("copied", database="warehouse"),
        **{kind: lakes.destination(kind, folder) for kind in lakes.KINDS},
        **{kind: Files(f"{folder}/{kind}", format=kind) for kind in ("csv", "json")},
    }
    to = [destinations[kind] for kind in kinds]
    sink = (
        First("measured", key=_KEY, columns=_VALUES, to=to)
        if keyed
        else Append("measured", columns=f"{_KEY}, {_VALUES}", to=to)
    )
    source = Topic("measured", value=Json("block bigint not null"))
    return Pipeline(name="measured", source=source, transform="benchmarks.verify_memory:expand", sinks=[sink])


def measure(folder: Path, rows: int, kinds: Sequence[str], keyed: bool) -> tuple[float, float]:
    """Load the rows, and return the command's peak resident memory in MiB and its duration in seconds."""
    package, arguments = folder / "measured_pipelines", (str(folder), kinds, keyed)
    package.mkdir()
    (package / "__init__.py").touch()
    (package / "measured.py").write_text(
        f"from benchmarks.verify_memory import spec_of\nPIPELINE = spec_of{arguments!r}\n"
    )
    endpoints = {lakes.CATALOG: Endpoint("", extra=lakes.catalog_properties(folder))}
    with Sandbox(spec_of(*arguments), deliver=True, endpoints=endpoints) as box:
        endpoints["warehouse"] = Endpoint(box.url)
        records = [{"block": block} for block in range(rows // _ROWS_PER_RECORD)]
        for start in range(0, len(records), _RECORDS_PER_COMMIT):
            txid = box.commit(records[start : start + _RECORDS_PER_COMMIT])
            print(f"loaded transaction {txid}", file=sys.stderr)
        environment = {
            "PYTHONPATH": os.pathsep.join([str(folder), *sys.path]),
            "RATCHET_PIPELINES": package.name,
            "RATCHET_LEDGER_URL": box.url,
            "RATCHET_CONNECTIONS": json.dumps(
                {name: {"url": e.url, "extra": dict(e.extra)} for name, e in endpoints.items()}
            ),
        }
        command = [sys.executable, "-c", _COMMAND, "verify", "measured", "--destinations", "--contents", "--json"]
        started = time.monotonic()
        result = subprocess.run(command, env=os.environ | environment, capture_output=True, text=True)
        seconds = time.monotonic() - started
    peak = re.search(r"VmHWM:\s*(\d+) kB", result.stderr)
    if result.returncode or peak is None:
        sys.exit(f"verify failed:\n{result.stdout}{result.stderr}")
    if [c["checked"] for c in json.loads(result.stdout) if "rows and values" in c["what"]] != [rows] * len(kinds):
        sys.exit(f"verify did not compare every row:\n{result.stdout}")
    return int(peak[1]) / 1024, seconds


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=10_000_000)
    parser.add_argument("--to", nargs="+", choices=KINDS, default=["table", "delta", "iceberg"])
    parser.add_argument("--keyed", action="store_true", help="use a keyed sink, which cannot deliver to files")
    options = parser.parse_args()
    if options.rows <= 0 or options.rows % _ROWS_PER_RECORD:
        parser.error(f"--rows must be a positive multiple of {_ROWS_PER_RECORD}")
    with TemporaryDirectory(prefix="ratchet-verify-") as folder:
        mib, seconds = measure(Path(folder), options.rows, options.to, options.keyed)
    print(f"{options.rows:,} rows in each of {', '.join(options.to)}: {mib:.0f} MiB at most, {seconds:.0f} s")
    if mib > LIMIT_MIB:
        sys.exit(f"The command used more than {LIMIT_MIB} MiB.")


if __name__ == "__main__":
    main()
