"""Replaces the data files that delta-rs mishandles with copies.

A removal takes effect only if its path is spelled exactly like that of the add. Spark logs `b=Zoë/` literally, while
delta-rs logs its removal as `b=Zo%C3%AB/`, so the file would stay beside its replacement.

Such a file is copied instead of being logged again in the other spelling, because VACUUM compares decoded paths.
"""

from __future__ import annotations

import json
import re
import time
from collections.abc import Collection
from functools import partial
from secrets import token_hex
from urllib.parse import quote, unquote

import pyarrow as pa
import pyarrow.compute as pc
from deltalake import DeltaTable

from ratchet.destinations.delta_lake import int96, log
from ratchet.destinations.delta_lake.files import all_files
from ratchet.destinations.delta_lake.log import Action
from ratchet.destinations.delta_lake.staging import WRITTEN_FOR, to_json, without_tildes
from ratchet.destinations.storage.volume import Bucket, Directory, concurrently

FEATURES = frozenset(
    {"appendOnly", "changeDataFeed", "checkConstraints", "columnMapping", "deletionVectors", "generatedColumns"}
    | {"invariants", "timestampNtz", "v2Checkpoint", "vacuumProtocolCheck", "variantType", "variantType-preview"}
)
"""The table features whose rules `relocate` follows."""
_DIRECT = re.compile(rf"{WRITTEN_FOR.pattern}|part-[0-9a-f]{{32}}\.parquet$")
"""Matches the files of direct writes and their replays, but not their copies."""
_MISREAD = "[\U00010000-\U0001efff\U000d0000-\U000dffff\U000f0000-\U000fffff]"
"""The rare characters as which readers decode escaped characters of Unicode's planes 2, 14 and 16."""


def encode(path: str) -> str:
    """Return a file's path as delta-rs logs it."""
    return quote(path, safe="!$&'()+,/:;=@")


def mishandled(table: DeltaTable, *, tildes: bool) -> set[str]:
    """Return the logged paths of the files that need a new log entry. A `~` makes only delta-rs's OPTIMIZE fail."""
    misnamed = {path for path in _logged_paths(table) if encode(unquote(path)) != path or (tildes and "~" in path)}
    return misnamed | _with_misread_bounds(table)


def _with_misread_bounds(table: DeltaTable) -> set[str]:
    """Return the logged paths of files whose upper bounds may be too low, because an earlier release escaped them."""
    files, paths = all_files(table), set[str]()
    for field in files.schema:
        if field.name.startswith("max.") and field.type == pa.string():
            paths.update(files["path"].filter(pc.match_substring_regex(files[field.name], _MISREAD)).to_pylist())
    return set(filter(_DIRECT.search, paths))


def relocate(table: DeltaTable, volume: Directory | Bucket, paths: set[str], overflowing: set[str]) -> bool:
    """Replace files with copies in one commit, and return False if the table has a newer version.

    The timestamps of the `overflowing` files are converted. A file that delta-rs has already replaced is only removed.
    The copies of a failed commit are left to VACUUM.
    """
    adds, replaced = _history(table, volume, paths | overflowing)
    now = time.time_ns() // 1_000_000
    kept, copy = [add for add in adds if add["path"] not in replaced], partial(_copy, volume, now)
    copies = concurrently(copy, [add for add in kept if add["path"] not in overflowing], volume)
    copies += [copy(add, converts=True) for add in kept if add["path"] in overflowing]
    info = {"timestamp": now, "operation": "RELOCATE", "operationParameters": {}, "engineInfo": "ratchet"}
    actions = [{"commitInfo": info}, *({"remove": _removal(add, now)} for add in adds), *({"add": c} for c in copies)]
    return log.commit(volume, table.version() + 1, actions)


def _logged_paths(table: DeltaTable) -> list[str]:
    return all_files(table)["path"].to_pylist()


def _history(table: DeltaTable, volume: Directory | Bucket, paths: Collection[str]) -> tuple[list[Action], set[str]]:
    """Return the add action of each path, and the paths that a later commit meant to remove.

    That commit counts only while all of its files are in the table. After a RESTORE or a manual repair, the file may
    have the only copy of its rows.
    """
    current, pending = set(_logged_paths(table)), set(paths)
    by_misspelling = {other: path for path in paths if (other := encode(unquote(path))) != path}
    adds, replaced = list[Action](), set[str]()
    for actions in log.read_backwards(volume, table.version()):
        added = {action["add"]["path"]: action["add"] for action in actions if action.get("add")}
        adds += [added[path] for path in pending & added.keys()]
        pending -= added.keys()
        if not pending:
            return adds, replaced
        if added.keys() <= current:
            removed = _removed_by(actions)
            replaced |= pending & {by_misspelling[path] for path in removed & by_misspelling.keys()}
    checkpointed = {add["path"]: add for add in log.checkpointed_adds(table, volume, pending)}
    return [*adds, *(checkpointed[path] for path in pending)], replaced


def _removed_by(actions: list[Action]) -> set[str]:
    """Return the paths that a delivery or a compaction removes. A user's failed deletion is not carried out later."""
    is_delivery = any(action["txn"]["appId"].startswith("ratchet:") for action in actions if action.get("txn"))
    removals = [action["remove"] for action in actions if action.get("remove")]
    return {removal["path"] for removal in removals if is_delivery or not removal["dataChange"]}


def _copy(volume: Directory | Bucket, now: int, add: Action, *, converts: bool = False) -> Action:
    source = unquote(add["path"])
    target = f"{without_tildes(source.rpartition('/')[0])}/part-{token_hex(16)}-copy.parquet".lstrip("/")
    if _DIRECT.search(source) and add.get("stats"):
        add = {**add, "stats": to_json(json.loads(add["stats"]))}
    if converts:
        add = {**add, "size": int96.convert(volume, source, target)}
    else:
        volume.copy(source, target)
    return {**add, "path": encode(target), "modificationTime": now, "dataChange": False}


def _removal(add: Action, now: int) -> Action:
    file = {name: add.get(name) for name in ("path", "partitionValues", "size", "tags", "deletionVector")}
    return {**file, "deletionTimestamp": now, "dataChange": False, "extendedFileMetadata": True}
