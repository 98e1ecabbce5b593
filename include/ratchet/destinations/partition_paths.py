"""The rule for the columns by which files and Delta Lake tables are partitioned."""

# pyarrow makes its functions when it is imported.
# pyright: reportAttributeAccessIssue=false

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import ClassVar
from urllib.parse import quote

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from ratchet.checks.rule import Rule, Violation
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
