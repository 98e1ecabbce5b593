"""Reads the record batch in a file under a memory and CPU cap, and prints the outcome.

The kernel's cap counts buffers that are reserved and never written, so peak resident memory is checked as well.
"""

from __future__ import annotations

import re
import resource
import sys
from pathlib import Path
from time import process_time

from ratchet import Csv, Json, Topic
from ratchet.errors import RatchetError
from ratchet.formats.envelope import Envelope
from ratchet.source.fetch.arrow import Decoder
from ratchet.source.fetch.batches import Place, frames_of
from ratchet.testing.records import batch_of

EXTRA_BYTES, CPU_SECONDS = 180_000_000, 30
FORMATS = {".json": Json("id int", rows="array"), ".csv": Csv("id int", rows="lines")}


def _status(name: str) -> int:
    return int(re.findall(rf"{name}:\s*(\d+)", Path("/proc/self/status").read_text())[0]) * 1024


def main(path: Path) -> None:
    topic = Topic("t", value=FORMATS[path.suffix])
    envelope = Envelope(topic, repeat_value=False)
    envelope.open(batch_of([b"[]"]))
    frames = frames_of(Place("t", 7), path.read_bytes(), 0)
    before = _status("VmRSS")
    resource.setrlimit(resource.RLIMIT_CPU, (int(process_time()) + CPU_SECONDS,) * 2)
    resource.setrlimit(resource.RLIMIT_DATA, (_status("VmData") + 2**31,) * 2)
    try:
        for batch in Decoder(topic.limits.batch_bytes).decode(frames, (), 0, 99, 0, 7):
            opened = envelope.open(batch)
            print(f"{opened.rows.num_rows} rows, {opened.dead.num_rows} dead letters")
    except RatchetError as error:
        print(error)
    if (extra := _status("VmHWM") - before) > EXTRA_BYTES:
        sys.exit(f"resident memory grew by {extra:,} bytes")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
