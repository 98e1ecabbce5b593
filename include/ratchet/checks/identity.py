"""The rule for the columns that identify a row or rank its versions."""

# pyarrow has no type annotations.
# pyright: reportUnknownMemberType=false, reportUnknownArgumentType=false, reportUnknownVariableType=false
# pyright: reportUnknownParameterType=false, reportMissingTypeStubs=false

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import ClassVar

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from ratchet.checks.rule import Rule, Violation
from ratchet.spec.columns import Column


class Identity(Rule, frozen=True):
    """`columns` must not be null, nor `ids` empty, because such rows would replace or hide unrelated ones."""

    name: ClassVar[str] = "identity"
    columns: tuple[str, ...] = ()
    ids: tuple[str, ...] = ()

    def violations(self, rows: pa.Table, columns: Sequence[Column]) -> Iterator[Violation]:
        for name in (name for name in self.columns if name in rows.column_names and rows[name].null_count):
            for index in np.flatnonzero(rows[name].is_null().to_numpy()).tolist():
                yield index, f"column {name} is null, but it is the sink's key or order"
        for name in (name for name in self.ids if name in rows.column_names):
            for index in np.flatnonzero(pc.call_function("binary_length", [rows[name]]).to_numpy() == 0).tolist():
                yield index, f"column {name} is empty, but it is the id by which duplicates are dropped"
