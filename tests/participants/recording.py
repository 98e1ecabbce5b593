"""A Custom destination that appends each delivery to a file, and misbehaves on request."""

import json
import threading
from pathlib import Path

from ratchet import Custom
from ratchet.participants import Mark

FAULT = {"name": None}
WAKE = threading.Event()


def recorded(directory):
    log = Path(directory, "log")
    return [json.loads(line) for line in log.read_text().splitlines()] if log.exists() else []


class Recording:
    @staticmethod
    def at(directory, **options):
        return Custom(f"{__name__}:Recording", str(directory), **options)

    def __init__(self, context):
        self.directory = Path(context.target)

    def mark(self):
        marks = [entry["to"] for entry in recorded(self.directory)]
        if FAULT["name"] == "tuple":
            return tuple(marks[-1])
        if FAULT["name"] == "text":
            return Mark(*map(str, marks[-1]))
        return Mark(*marks[-1]) if marks else None

    def apply(self, at, to, batch):
        if self.mark() != at or FAULT["name"] == "lazy":
            return
        rows = [] if FAULT["name"] == "unread" else [row for rows in batch for row in rows.to_pylist()]
        match FAULT["name"]:
            case "raise":
                raise KeyError(rows[0]["note"])  # raise
            case "down":
                raise ConnectionRefusedError("no route")  # down
            case "hang":
                WAKE.wait(20)  # hang
                return
            case "twice":
                list(batch)  # twice
        entry = {"to": [to.step, to.token], "txid": batch.txid, "replaces": batch.replaces, "rows": rows}
        with open(self.directory / "log", "a") as log:
            log.write(json.dumps(entry, default=str) + "\n")


def line_of(file, marker):
    """Return `file, line N` for the line that ends with a comment or, without one, starts with a definition."""
    lines = list(enumerate(Path(file).read_text().splitlines(), 1))
    commented = [n for n, line in lines if line.endswith(f"# {marker}")]
    (number,) = commented or [n for n, line in lines if line.strip().startswith(f"def {marker}(")]
    return f"tests/participants/{Path(file).name}, line {number}"
