"""The row checks of an Iceberg table."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from decimal import Decimal
from typing import ClassVar

import pyarrow as pa
import pyarrow.compute as pc

from ratchet.checks.rule import Rule, Violation
from ratchet.checks.vectors import true_indexes
from ratchet.destinations.iceberg.config import IcebergConfig
from ratchet.destinations.output_values import OutputValues
from ratchet.spec import types
from ratchet.spec.columns import Column


def declared_rules(config: IcebergConfig) -> list[Rule]:
    """Return the rules of the table that ratchet would create."""
    rules: list[Rule] = [OutputValues(format="iceberg")]
    for part in config.parts:
        if part.transform == "truncate" and part.size:
            rules.append(TruncatedNumber(column=part.column, width=part.size))
    return rules


class TruncatedNumber(Rule, frozen=True):
    """Iceberg's `truncate` rounds down, and must not overflow: the row would land in a partition that filters skip."""

    name: ClassVar[str] = "iceberg_truncated_number"
    column: str
    width: int

    def violations(self, rows: pa.Table, columns: Sequence[Column]) -> Iterator[Violation]:
        match next((column.type for column in columns if column.name == self.column), None):
            case types.Integer(bits):
                lowest = self._lowest(max(bits, 32))
            case types.Decimal(precision, scale):
                # Manifests store a decimal in the fewest bytes that hold its precision.
                unscaled = self._lowest(((10**precision).bit_length() // 8 + 1) * 8)
                lowest = pa.scalar(Decimal(f"{max(unscaled, 1 - 10**precision)}E-{scale}"), rows[self.column].type)
            case _:
                return
        for index in true_indexes(pc.less(rows.column(self.column), lowest)):
            yield index, f"column {self.column} overflows in the partition transform truncate({self.width})"

    def _lowest(self, bits: int) -> int:
        return -(2 ** (bits - 1) // self.width * self.width)
