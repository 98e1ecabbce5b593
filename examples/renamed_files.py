"""A two-phase sink: Spark tasks write temporary files, and the commit renames them.

Read `*.jsonl` in the directory, which must have the same path on every Spark and Airflow machine.
"""

import fcntl
import json
import os
from pathlib import Path
from typing import TYPE_CHECKING

from ratchet import Append, Json, Pipeline, Topic, TwoPhase
from ratchet.participants import Attempt, Context, Mark

if TYPE_CHECKING:
    import pyarrow as pa


class RenamedFiles:
    def __init__(self, context: Context):
        self.directory = Path(context.target)
        self.directory.mkdir(parents=True, exist_ok=True)

    def begin(self, attempt: Attempt) -> None:
        self.name = str(attempt)
        (self.directory / f"{self.name}.tmp").touch()

    def write(self, rows: "pa.RecordBatch") -> None:
        with open(self.directory / f"{self.name}.tmp", "a") as file:
            file.writelines(json.dumps(row, default=str) + "\n" for row in rows.to_pylist())

    def pre_commit(self) -> str:
        sync(self.directory / f"{self.name}.tmp", self.directory)
        return self.name

    def mark(self) -> Mark | None:
        marker = self.directory / "marker"
        return Mark(*json.loads(marker.read_text())) if marker.exists() else None

    def commit(self, at: Mark | None, to: Mark, handles: list[str]) -> None:
        self.replace(at, to, None, handles)

    def replace(self, at: Mark | None, to: Mark, txid: int | None, handles: list[str]) -> None:
        with open(self.directory / "lock", "w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)  # A crash releases the lock.
            if self.mark() != at:
                return  # A repeated or late call.
            published = {self.directory / f"{name}.jsonl" for name in handles}
            for path in published:
                if not path.exists():  # A call that crashed may have renamed it.
                    path.with_suffix(".tmp").rename(path)
            for path in set(self.directory.glob(f"{txid}-*.jsonl")) - published:
                path.unlink()
            (self.directory / "marker.new").write_text(json.dumps([to.step, to.token]))
            sync(self.directory / "marker.new", self.directory)
            (self.directory / "marker.new").rename(self.directory / "marker")
            sync(self.directory)

    def pending(self) -> dict[str, str]:
        return {path.stem: path.stem for path in self.directory.glob("*.tmp")}

    def abort(self, handle: str) -> None:
        (self.directory / f"{handle}.tmp").unlink(missing_ok=True)


def sync(*paths: Path) -> None:
    for path in paths:
        descriptor = os.open(path, os.O_RDONLY)
        os.fsync(descriptor)
        os.close(descriptor)


COLUMNS = "id bigint, note string"
PIPELINE = Pipeline(
    name="renamed_files",
    source=Topic("renamed_files", value=Json(COLUMNS)),
    sinks=[
        Append("notes", columns=COLUMNS, into=TwoPhase(f"{__name__}:RenamedFiles", "/var/tmp/notes", revisable=True))
    ],
)
