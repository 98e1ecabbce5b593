"""The row checks of a table in MariaDB."""

# pyarrow generates its compute functions at import time.
# pyright: reportAttributeAccessIssue=false

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import ClassVar

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from ratchet.checks.rule import Rule, Violation
from ratchet.checks.vectors import byte_lengths, true_indexes
from ratchet.destinations.kafka.encoded_sizes import size_bounds
from ratchet.destinations.output_values import OutputValues
from ratchet.destinations.port import Owner
from ratchet.destinations.sql_table.types import key_lengths
from ratchet.spec.columns import Column

DEFAULT_PACKET_BYTES = 16 << 20
_BYTES_PER_COLUMN = 256
"""More than a statement needs for a column's name, three times, and its punctuation."""


def rules_of(owner: Owner, packet_bytes: int = DEFAULT_PACKET_BYTES) -> list[Rule]:
    """Return the rules for a server with this max_allowed_packet."""
    keys = [KeyLength(column=name, length=length) for name, length in key_lengths(owner.key).items()]
    # Escaping can double a value.
    room = (packet_bytes - _BYTES_PER_COLUMN * len(owner.columns)) // 2
    return [OutputValues(format="mariadb"), *keys, StatementSize(max_bytes=room)]


class KeyLength(Rule, frozen=True):
    """A key fits into the primary key's index."""

    name: ClassVar[str] = "mariadb_key_length"
    column: str
    length: int

    def violations(self, rows: pa.Table, columns: Sequence[Column]) -> Iterator[Violation]:
        if self.column in rows.column_names:
            values = rows.column(self.column)
            measure, unit = (
                (pc.utf8_length, "characters") if values.type == pa.string() else (pc.binary_length, "bytes")
            )
            for index in true_indexes(pc.greater(measure(values), self.length)):
                yield index, f"key column {self.column} is longer than {self.length:,} {unit}"


class StatementSize(Rule, frozen=True):
    """A row fits into one statement."""

    name: ClassVar[str] = "mariadb_statement_size"
    max_bytes: int

    def violations(self, rows: pa.Table, columns: Sequence[Column]) -> Iterator[Violation]:
        sizes = np.zeros(rows.num_rows, np.int64)
        for values in (rows.column(column.name) for column in columns):
            sizes += byte_lengths(values) if values.type in (pa.string(), pa.binary()) else size_bounds(values)
        for index in np.flatnonzero(sizes > self.max_bytes).tolist():
            yield index, f"it has {sizes[index]:,} bytes, and max_allowed_packet guarantees only {self.max_bytes:,}"
