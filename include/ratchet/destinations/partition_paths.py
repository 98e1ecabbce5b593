"""Hive-style partition directories of files and Delta Lake tables, and the rule for their values."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import ClassVar
from urllib.parse import quote, unquote

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from ratchet.checks.rule import Rule, Violation
from ratchet.checks.vectors import true_indexes
from ratchet.errors import DestinationRefused
from ratchet.spec.columns import Column

NULL_PARTITION = "__HIVE_DEFAULT_PARTITION__"
NAME_BYTES, PATH_BYTES = 255, 4095
"""Linux's limits for one directory name and for a whole path."""


class PartitionPath(Rule, frozen=True):
    """The values of `columns` can be written as percent-encoded `column=value/` directories."""

    name: ClassVar[str] = "partition_path"
    columns: tuple[str, ...]
    name_bytes: int | None
    """The limit for one directory name."""
    path_bytes: int | None
    """The limit for all of the directories together, with a slash after each."""

    def violations(self, rows: pa.Table, columns: Sequence[Column]) -> Iterator[Violation]:
        names = [name for name in self.columns if name in rows.column_names]
        total = np.zeros(rows.num_rows, np.int64)
        for name in names:
            # A partition column has few distinct values, so each is measured once.
            distinct = rows.column(name).unique()
            codes = pc.index_in(rows.column(name), distinct).to_numpy()
            texts = distinct.cast(pa.string()).to_pylist()
            reserved = np.array([text in ("", NULL_PARTITION) for text in texts], bool)
            for index in np.flatnonzero(reserved[codes]).tolist():
                yield index, f"partition column {name} is empty or Hive's name for null, and would be read as null"
            encoded = [NULL_PARTITION if text is None else quote(text, safe="") for text in texts]
            lengths = np.array([len(f"{name}={text}") for text in encoded], np.int64)[codes]
            if self.name_bytes is not None:
                for index in np.flatnonzero(lengths > self.name_bytes).tolist():
                    yield index, f"partition column {name} needs a directory name of more than {self.name_bytes} bytes"
            total += lengths + 1
        if names and self.path_bytes is not None:
            for index in np.flatnonzero(total > self.path_bytes).tolist():
                yield index, f"partitioning by {', '.join(names)} needs a path of more than {self.path_bytes:,} bytes"


class NoTrailingDot(Rule, frozen=True):
    """No directory of `columns` ends with a dot. Azure Storage may drop it, and Hadoop's driver for it rejects it."""

    name: ClassVar[str] = "partition_trailing_dot"
    columns: tuple[str, ...]

    def violations(self, rows: pa.Table, columns: Sequence[Column]) -> Iterator[Violation]:
        for name in self.columns:
            if name in rows.column_names and rows.column(name).type == pa.string():
                for index in true_indexes(pc.ends_with(rows.column(name), ".")):
                    yield index, f"partition column {name} ends with a dot, which a directory in Azure Storage must not"


def split_by_partition(
    batch: pa.RecordBatch, levels: Sequence[tuple[str, str]], where: str
) -> Iterator[tuple[str, pa.RecordBatch]]:
    """Yield each Hive-style directory and its rows. `levels` pairs each directory name with its column."""
    distinct = [batch.column(name).unique() for _, name in levels]
    if all(len(values) == 1 for values in distinct):
        names = (_directory_names(level, values, where) for (level, _), values in zip(levels, distinct, strict=True))
        yield "/".join(name[0].as_py() for name in names), batch
        return
    directories = [_directory_names(level, batch.column(name), where) for level, name in levels]
    encoded = pc.binary_join_element_wise(*directories, "/").dictionary_encode()
    # The sort is stable, so it preserves the order within a directory.
    batch, start = batch.take(pc.sort_indices(encoded.indices)), 0
    counts = {count["values"]: count["counts"] for count in pc.value_counts(encoded.indices).to_pylist()}
    for number, directory in enumerate(encoded.dictionary.to_pylist()):
        yield directory, batch.slice(start, counts[number])
        start += counts[number]


def partition_values(directory: str) -> dict[str, str | None]:
    """Return the values in a Hive-style path as text, by column."""
    pairs = (level.partition("=")[::2] for level in directory.split("/") if "=" in level)
    return {name: None if value == NULL_PARTITION else unquote(value) for name, value in pairs}


def _directory_names(level: str, values: pa.Array, where: str) -> pa.Array:
    """Return the Hive-style directory name of each value."""
    encoded = values.dictionary_encode(null_encoding="encode")
    texts = [_directory_name(level, value, where) for value in encoded.dictionary.cast(pa.string()).to_pylist()]
    return pa.array(texts, pa.string()).take(encoded.indices)


def _directory_name(level: str, value: str | None, where: str) -> str:
    if value == "" or value == NULL_PARTITION:
        description = value or "an empty string"
        raise DestinationRefused(
            f"{where}: partition column {level} contains {description}, which readers cannot distinguish from null; "
            "nothing was sent. Replace it with null or another string in the transform."
        )
    name = f"{level}={NULL_PARTITION if value is None else quote(value, safe='')}"
    if len(name.encode()) > NAME_BYTES:
        raise DestinationRefused(
            f"{where}: partition column {level} contains a string of {len(value or ''):,} characters, but a directory "
            f"name is limited to {NAME_BYTES} bytes; nothing was sent. Partition by another column."
        )
    return name
