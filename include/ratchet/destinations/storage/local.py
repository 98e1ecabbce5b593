"""Validation of directory names and partition columns."""

from __future__ import annotations

import re
from collections.abc import Sequence
from pathlib import PurePosixPath

from ratchet.spec.columns import Column
from ratchet.spec.types import Boolean, Date, Integer, String, Type


def normalize_directory(name: str) -> str:
    """Normalize an absolute path. Raises ValueError if it is invalid."""
    if re.search(r"[%\\\x00-\x1f]", name):
        raise ValueError(f"{name!r}: the path must not contain '%', backslashes or control characters")
    path = PurePosixPath("/" + name.lstrip("/") if name.startswith("/") else name)
    if not path.is_absolute() or ".." in path.parts or len(path.parts) == 1:
        raise ValueError(f"{name!r} is not an absolute directory path, such as /lake/orders")
    # Normalized, so that each table has exactly one address.
    return str(path)


def is_partition_type(kind: Type) -> bool:
    """Whether all values of the type round-trip through a directory name.

    Delta Lake writes unreadable names for negative decimals, and names that read back differently for bytes.
    """
    return isinstance(kind, Boolean | Date | Integer | String)


def partition_problem(by: Sequence[str], fields: Sequence[Column]) -> str | None:
    """Return a one-line reason why the columns cannot be partitioned this way, or None."""
    known = {column.name: column for column in fields}
    for name in by:
        if name not in known:
            return f"partition_by {name!r} is not one of columns: {', '.join(known)}"
        if not is_partition_type(known[name].type):
            return (
                f"partition_by {name!r}: values of type {known[name].type} cannot be stored in directory names. Use a "
                "date, boolean, integer or string column"
            )
    if len(set(by)) != len(by):
        return "partition_by names a column twice"
    if known and set(by) == set(known):
        return "partition_by names every column. Leave at least one for the data files"
    return None
