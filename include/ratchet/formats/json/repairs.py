"""Rewrites the invalid JSON that common producers write, before either reader sees it."""

from __future__ import annotations

import re
from dataclasses import dataclass

import pyarrow as pa
import pyarrow.compute as pc

_NON_FINITE = re.compile(rb'"[^"\\]*(?:\\.[^"\\]*)*"|".*|(NaN|-?Infinity)', re.DOTALL)
"""Strings are matched in order to skip them. An unclosed one takes the rest, which keeps the time linear."""
_ESCAPE = re.compile(
    rb"\\u[dD][89abAB][0-9a-fA-F]{2}\\u[dD][c-fC-F][0-9a-fA-F]{2}|(\\u[dD][89a-fA-F][0-9a-fA-F]{2})|\\.", re.DOTALL
)
"""Group 1 is an unpaired surrogate."""


@dataclass(frozen=True)
class Repairs:
    """The options of `Json` with these names."""

    nan_as_null: bool = False
    replace_surrogates: bool = False

    def of_value(self, value: bytes) -> bytes:
        if self.nan_as_null and (b"NaN" in value or b"Infinity" in value):
            value = _NON_FINITE.sub(lambda match: b"null" if match[1] else match[0], value)
        if self.replace_surrogates:
            value = _ESCAPE.sub(lambda match: rb"\ufffd" if match[1] else match[0], value)
        return value

    def of_batch(self, values: pa.BinaryArray) -> pa.BinaryArray:
        signs = ["NaN|Infinity"] * self.nan_as_null + [r"\\u[dD][89a-fA-F]"] * self.replace_surrogates
        if not signs or not pc.any(affected := pc.match_substring_regex(values, "|".join(signs))).as_py():
            return values
        repaired = pa.array(map(self.of_value, values.filter(affected).to_pylist()), pa.binary())
        return pc.replace_with_mask(values, affected, repaired)
