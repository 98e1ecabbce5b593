"""A correct Custom class: a key-value store with one file per key."""

import fcntl
import json
from pathlib import Path

from ratchet.participants import Mark


class KeyFiles:
    """Each file also has the step that wrote it, and `update` is the store's atomic operation."""

    def __init__(self, context):
        self.directory, self.key = Path(context.target), context.key[0]
        self.directory.mkdir(parents=True, exist_ok=True)

    def update(self, name, change):
        with open(self.directory / "lock", "w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            path, new = self.directory / f"{name}.json", self.directory / "new"
            new.write_text(json.dumps(change(json.loads(path.read_text()) if path.exists() else None)))
            new.rename(path)

    def mark(self):
        path = self.directory / "marker.json"
        return Mark(*json.loads(path.read_text())) if path.exists() else None

    def move(self, at, to):
        self.update("marker", lambda old: [to.step, to.token] if (old and Mark(*old)) == at else old)

    def merge(self, old, row, step):
        return old if old and old["step"] > step else {**row, "step": step}

    def put_all(self, to, batch):
        for row in [row for rows in batch for row in rows.to_pylist()]:
            self.update(f"key {row[self.key]}", lambda old, row=row: self.merge(old, row, to.step))

    def apply(self, at, to, batch):
        if self.mark() == at:
            self.put_all(to, batch)
            self.move(at, to)


def key_files(directory):
    rows = [json.loads(path.read_text()) for path in Path(directory).glob("key *.json")]
    return [row for row in rows if row and row["_txid"] is not None]
