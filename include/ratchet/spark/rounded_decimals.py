"""Fails a job in which Spark rounds a product or sum of decimals, and a cast then pads it with zeros.

Spark gives a result of more than 38 digits fewer decimal places, down to six. That is harmless while the values have
no more places, so the plan only selects the expressions, and the values of each record decide.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, replace
from decimal import Decimal

from pyspark.sql import DataFrame
from pyspark.sql import functions as F

from ratchet.sinks.lookup import sinks_of
from ratchet.spec import types
from ratchet.spec.pipeline import Pipeline

_MAX_PRECISION, _MIN_SCALE = 38, 6
_ATTRIBUTE = re.compile(r"(\w+)#\d+L?")
_OPERAND = r"(\w+#\d+L?|-?\d+(?:\.\d+)?)"
_CAST = re.compile(rf"\b(?:try_)?cast\({_OPERAND} as decimal\((\d+),(\d+)\)\)")
_ROUND = re.compile(rf"\bb?round\({_OPERAND}, (\d+)\)")
_ARITHMETIC = re.compile(rf"\({_OPERAND} ([-+*]) {_OPERAND}\)")
_ALIAS = re.compile(rf"{_OPERAND} AS (\w+#\d+L?)")


@dataclass(frozen=True)
class _Term:
    """A decimal expression. `places` is SQL for the decimal places that its exact value has at most."""

    precision: int
    scale: int
    places: str = "0"
    columns: tuple[str, ...] = ()
    is_rounded: str = ""
    """SQL that is true if Spark drops digits of the value."""


def may_pad(spec: Pipeline) -> bool:
    """Return whether a sink has more decimal places than Spark always keeps."""
    kinds = (column.type for sink in sinks_of(spec) for column in sink.needed)
    return any(isinstance(kind, types.Decimal) and kind.scale > _MIN_SCALE for kind in kinds)


def guarded(spec: Pipeline, records: DataFrame, analyzed_plan: str) -> DataFrame:
    """Return records that fail the job where the plan would pad a rounded value, or `records` if it never can."""
    for term in _Expressions(spec, analyzed_plan).padded:
        message = (
            f": Spark rounds the arithmetic on {' and '.join(dict.fromkeys(term.columns))} to {term.scale} decimal "
            "places, because its exact type needs more than 38 digits. Cast the operands to narrower decimals first, "
            "such as decimal(17,9) for a factor of a bigint"
        )
        error = F.raise_error(F.concat(F.lit("record at offset "), F.col("_offset").cast("string"), F.lit(message)))
        records = records.where(F.when(F.expr(term.is_rounded), error).otherwise(True))
    return records


class _Expressions:
    """Infers the types of a plan's arithmetic on source columns, replacing each expression with an attribute."""

    def __init__(self, spec: Pipeline, plan: str):
        self.padded: dict[_Term, None] = {}
        self._terms: dict[str, _Term] = {}
        self._sources: dict[str, str] = {}
        declared = {column.name: column.type for column in spec.source.columns}
        # A node's inputs are printed below it.
        for node in reversed(plan.splitlines()):
            # This node has the records, before the transform.
            for match in _ATTRIBUTE.finditer(node) if " AS _txn_time#" in node else ():
                if kind := declared.get(match[1]):
                    self._sources[match[0]] = match[1]
                    if isinstance(kind, types.Decimal):
                        self._terms[match[0]] = _column(match[1], kind.precision, kind.scale)
            while (reduced := self._reduce(node)) != node:
                node = reduced
            self._terms |= {name: self._terms[value] for value, name in _ALIAS.findall(node) if value in self._terms}

    def _reduce(self, text: str) -> str:
        return _ARITHMETIC.sub(self._arithmetic, _ROUND.sub(self._round, _CAST.sub(self._cast, text)))

    def _cast(self, match: re.Match[str]) -> str:
        term, precision, scale = self._term(match[1]), int(match[2]), int(match[3])
        if match[1] in self._sources:
            return self._name(_column(self._sources[match[1]], precision, scale))
        if term is None:
            return match[0] if scale else self._name(_Term(precision, 0))
        if term.is_rounded and scale > term.scale:
            self.padded[term] = None
        return self._name(_Term(precision, scale, f"least({term.places}, {scale})", term.columns))

    def _round(self, match: re.Match[str]) -> str:
        term = self._term(match[1])
        return match[1] if term and int(match[2]) > term.scale else match[0]

    def _arithmetic(self, match: re.Match[str]) -> str:
        left, right = self._term(match[1]), self._term(match[3])
        if left is None or right is None:
            return match[0]
        if match[2] == "*":
            precision, scale = left.precision + right.precision + 1, left.scale + right.scale
            places = f"({left.places} + {right.places})"
        else:
            scale = max(left.scale, right.scale)
            precision = max(left.precision - left.scale, right.precision - right.scale) + scale + 1
            places = f"greatest({left.places}, {right.places})"
        kept = min(scale, max(_MAX_PRECISION - (precision - scale), _MIN_SCALE))
        conditions = (left.is_rounded, right.is_rounded, f"{places} > {kept}" if kept < scale else "")
        term = _Term(min(precision, _MAX_PRECISION), kept, places, (*left.columns, *right.columns))
        return self._name(replace(term, is_rounded=" or ".join(filter(None, conditions))))

    def _term(self, operand: str) -> _Term | None:
        if "#" in operand:
            return self._terms.get(operand)
        fraction = operand.partition(".")[2]
        digits = len(Decimal(operand).as_tuple().digits)
        return _Term(max(digits, len(fraction)), len(fraction), str(len(fraction.rstrip("0"))))

    def _name(self, term: _Term) -> str:
        # No declared column starts with an underscore.
        name = f"_term#{len(self._terms)}"
        self._terms[name] = term
        return name


def _column(name: str, precision: int, scale: int) -> _Term:
    text = f"cast(try_cast(`{name}` as decimal({precision},{scale})) as string)"
    places = f"length(regexp_extract({text}, '[.]([0-9]*[1-9])', 1))" if scale else "0"
    return _Term(precision, scale, places, (name,))
