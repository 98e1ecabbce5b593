"""Finds arithmetic that Spark rounds to fewer decimal places than a cast of its result asks for.

Spark gives a quotient, or a result of more than 38 digits, as few as six places. That is harmless while the value has
no more, so the plan only selects the operations. Spark supplies their types, and the values of each row decide.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from ratchet.sinks.lookup import sinks_of
from ratchet.spark.plans.terms import Names, Term
from ratchet.spec import types
from ratchet.spec.pipeline import Pipeline

_MIN_SCALE = 6
_RESULTS = {"try_add": "sum", "try_subtract": "difference", "try_multiply": "product", "try_divide": "quotient"}
_LONGEST = f"cast(7.{'7' * 18} as decimal(38,18))"
"""Stands for an unknown operand. It uses every decimal place that a cast leaves it."""


def may_pad(spec: Pipeline) -> bool:
    """Return whether a sink has more decimal places than Spark always keeps."""
    kinds = (column.type for sink in sinks_of(spec) for column in sink.needed)
    return any(isinstance(kind, types.Decimal) and kind.scale > _MIN_SCALE for kind in kinds)


@dataclass(frozen=True)
class Rounding:
    """An operation whose result the transform wants with `scale` decimal places."""

    term: Term
    scale: int

    def failure(self, names: Names) -> str:
        """Return SQL for the error of a row that loses digits. It is null for other rows."""
        left, right = (each.sql(names, _LONGEST) for each in self.term.inputs)
        result, function = self.term.sql(names, _LONGEST), self.term.function
        kept = f"try_cast(regexp_extract(typeof({result}), ',([0-9]+)', 1) as int)"
        if function == "try_multiply":
            is_exact = f"{_digits(f'try_multiply({_digits(left)}, {_digits(right)})')} <=> {_digits(result)}"
        elif function == "try_divide":
            is_exact = f"{_digits(f'try_multiply({_digits(result)}, {_digits(right)})')} <=> {_digits(left)}"
            is_exact = is_exact if self.term.sql(names) else "false"
        else:
            is_exact = f"greatest({_places(left)}, {_places(right)}) <= {kept}"
        columns = " and ".join(dict.fromkeys(re.findall(r"`(\w+)`", result))) or "computed values"
        example = "decimal(17,9) for a factor of a bigint"
        if function == "try_divide":
            example = "decimal(30,18) for a dividend and decimal(20,8) for its divisor"
        message = (
            f"Spark {'rounds' if self.term.sql(names) else 'may round'} the {_RESULTS[function]} of {columns} to %s "
            f"decimal places, but the transform asks for {self.scale}. Cast the operands to types with room for "
            f"the result, such as {example}, or accept the loss with round(…, %<s)"
        )
        is_rounded = f"{kept} < {self.scale} and {result} is not null and not ({is_exact})"
        if not self.term.sql(names):
            # An unknown operand may be short, or no decimal. Beside one of 38 digits, Spark must give up places anyway.
            known = next(filter(None, (each.sql(names) for each in self.term.inputs)), "null")
            is_rounded += f" and typeof({known}) like 'decimal(38,%'"
        return f"if({is_rounded}, format_string('{message}', {kept}), null)"


def roundings(calls: Sequence[Term]) -> Iterator[Rounding]:
    """Yield the operations whose digits reach a call that asks for more places than Spark always keeps."""
    # Spark itself casts the sides of a comparison.
    compared = {side for call in calls for each in call.inputs if each.is_comparison for side in each.inputs}
    for call in (each for each in calls if each not in compared):
        if (scale := _scale(call)) is not None and scale > _MIN_SCALE:
            terms = call.sources(lambda term: term.is_numeric and _scale(term) is None)
            yield from (Rounding(term, scale) for term in terms if term.function in _RESULTS)


def _scale(call: Term) -> int | None:
    """Return the decimal places to which a call casts or rounds."""
    places = call.function in ("try_cast", "round", "bround") and re.search(r"(-?\d+)\)?$", call.inputs[-1].text)
    return int(places[1]) if places else None


def _digits(number: str) -> str:
    """A product is exact if its significant digits are those of the product of its factors' significant digits."""
    return f"try_cast('0' || trim(both '0' from translate(string({number}), '-.', '')) as decimal(38,0))"


def _places(number: str) -> str:
    return f"length(regexp_extract(string({number}), '[.]([0-9]*[1-9])', 1))"
