"""The rule for required columns."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import ClassVar

import numpy as np
import pyarrow as pa

from ratchet.checks.rule import Rule, Violation
from ratchet.sinks.types import DELETED
from ratchet.spec.columns import Column


class NotNull(Rule, frozen=True):
    """Rows need a value in `columns`, and deletions in `deletions`."""

    name: ClassVar[str] = "not_null"
    columns: tuple[str, ...]
    deletions: tuple[str, ...] = ()

    def violations(self, rows: pa.Table, columns: Sequence[Column]) -> Iterator[Violation]:
        present = set(rows.column_names)
        deleted = rows.column(DELETED.name).to_numpy() if DELETED.name in present else np.zeros(rows.num_rows, bool)
        for names, among, reason in (
            (self.columns, ~deleted, "column {} is declared not null and is null"),
            (self.deletions, deleted, "a deletion has no {}"),
        ):
            for name in names:
                if name in present and rows.column(name).null_count:
                    for index in np.flatnonzero(rows.column(name).is_null().to_numpy() & among).tolist():
                        yield index, reason.format(name)
