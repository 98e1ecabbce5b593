"""An average from its sum and count: PostgreSQL's `avg`, as a double."""

from __future__ import annotations

from decimal import ROUND_DOWN, ROUND_HALF_UP, Context, Decimal
from typing import Any

from sqlalchemy import ColumnElement, Numeric, cast, func

from ratchet.sinks.types import sql_type
from ratchet.spec.types import DOUBLE

_EXACT = Context(prec=160, rounding=ROUND_DOWN)


def in_sql(total: ColumnElement[Any], count: ColumnElement[Any], *, trim: bool) -> ColumnElement[Any]:
    """Divide as `avg` does. With `trim`, the result does not depend on the scale of the sum's type."""
    total = func.trim_scale(cast(total, Numeric)) if trim else cast(total, Numeric)
    return cast(total.op("/")(func.nullif(count, 0)), sql_type(DOUBLE))


def in_python(total: Decimal | int | None, count: int, *, trim: bool) -> float | None:
    """Return the same bits as `in_sql`. PostgreSQL rounds a quotient to at least 16 significant digits."""
    if not total:
        return None if total is None else 0.0
    total = Decimal(total).normalize(_EXACT) if trim else Decimal(total)
    (weight, digit), (count_weight, count_digit) = _leading(total), _leading(Decimal(count))
    scale = max(16 - 4 * (weight - count_weight - (digit <= count_digit)), -int(total.as_tuple().exponent), 0)
    return float(_EXACT.divide(total, count).quantize(Decimal(1).scaleb(-scale), ROUND_HALF_UP, _EXACT))


def _leading(number: Decimal) -> tuple[int, int]:
    """Return the position and value of the first digit in base 10,000."""
    weight = number.adjusted() // 4
    return weight, abs(int(number.scaleb(-4 * weight, _EXACT)))
