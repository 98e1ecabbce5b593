"""The connector settings that determine how values are encoded."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, fields
from typing import Literal

from pydantic import BaseModel

from ratchet.spec.columns import Column

Decimals = Literal["precise", "double", "string"]
Times = Literal["millis", "micros", "nanos"]
Binaries = Literal["bytes", "base64", "base64-url-safe", "hex"]
Infinity = Literal["dead_letter", "null", "clamp"]
PLACEHOLDER = "__debezium_unavailable_value"


@dataclass(frozen=True)
class Settings:
    """The fields that `Debezium` and `KafkaConnect` have in common.

    The two cannot inherit them from one class: that would reorder the fields of `Debezium` and change its plan hash.
    """

    decimals: Decimals = "precise"
    scales: Mapping[str, int] = field(default_factory=dict[str, int])
    times: Times | None = None
    binaries: Binaries = "bytes"
    infinity: Infinity = "dead_letter"
    placeholder: str = PLACEHOLDER
    may_assume_decimals: bool = field(default=True, kw_only=True)
    """Whether a text without a schema may be read as a precise decimal of the declared scale."""

    @classmethod
    def of(cls, declared: BaseModel, *, strict: bool = False) -> Settings:
        values = {each.name: getattr(declared, each.name) for each in fields(cls) if not each.kw_only}
        return cls(**values, may_assume_decimals=not strict or "decimals" in declared.model_fields_set)

    @property
    def placeholder_bytes(self) -> bytes:
        text = self.placeholder
        return bytes.fromhex(text[4:]) if text.startswith("hex:") else text.encode()

    def check(self, columns: Iterable[Column]) -> None:
        """Raise ValueError if a setting is invalid for these columns."""
        for name in sorted(self.scales.keys() - {column.name for column in columns}):
            raise ValueError(f"scales: {name!r} is not one of columns")
        try:
            valid = bool(self.placeholder_bytes)
        except ValueError:
            valid = False
        if not valid:
            raise ValueError("placeholder: give a non-empty text, or hex: followed by pairs of hexadecimal digits")
