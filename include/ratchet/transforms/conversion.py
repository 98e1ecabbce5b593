"""Converts one value that a UDF or an Arrow transform returned to its declared type, without loss.

Spark's workers get this module and `arrow_conversion` by value, so they import nothing else of ratchet.
"""

from __future__ import annotations

import math
import re
from array import array
from collections.abc import Callable, Mapping
from datetime import UTC, date, datetime, time, timedelta
from decimal import Context, Decimal, Inexact, InvalidOperation
from typing import Any

from pyspark.sql import Row
from pyspark.sql.types import ArrayType, DataType, DecimalType, MapType, StructType

Convert = Callable[[Any], Any]

INTEGER_BITS = {"byte": 8, "short": 16, "integer": 32, "long": 64}
EXACT_FLOATS = 2**53
"""From here on, a float may be an integer that was rounded."""
MAX_FLOAT32 = 3.4028235e38

_BUILTINS = frozenset({bool, int, float, str, bytes, Decimal, date, datetime, list, tuple, dict, Row})
_NANOSECONDS = re.compile(r"[.,]\d{6}0*[1-9]")
_MISMATCH = "Return a value of the declared type, or declare another."
_ROUNDED = (
    "A float of this size has lost digits, so compute with integers or decimals. In pandas, keep integers beside a "
    "null with Int64, or with to_pandas(types_mapper=pd.ArrowDtype)."
)
_RANGE = "The value is out of range, so declare a wider type."


class ConversionError(Exception):
    """A value would be altered. The message quotes no value, because the pipeline may be private."""


class _Loss(ValueError):
    """The reason and the remedy, without the value."""


def converter(declared: DataType, maker: str, *, nan_is_null: bool = False, whole: DataType | None = None) -> Convert:
    """Return a function that gives a value the declared type, or raises ConversionError.

    `maker` begins the message, and `whole` is the enclosing type.
    """

    def part(kind: DataType, is_nullable: bool) -> Convert:
        convert = converter(kind, maker, nan_is_null=nan_is_null, whole=whole or declared)
        return convert if is_nullable else _required(convert)

    convert = _for_type(declared, part)
    unchecked = {"double": float, "boolean": bool, "date": date, "binary": bytes}.get(declared.typeName())
    wanted = declared.simpleString() + (f" in {whole.simpleString()}" if whole else "")

    def checked(value: Any) -> Any:
        kind = type(value)
        if value is None or kind is unchecked:
            return value
        if kind not in _BUILTINS and (value := _unboxed(value)) is None:
            return None
        if nan_is_null and isinstance(value, float | Decimal) and value != value:
            return None
        try:
            return convert(value)
        except (ValueError, ArithmeticError) as error:
            # Python's own messages quote the value.
            remedy = str(error) if isinstance(error, _Loss) else _MISMATCH
        raise ConversionError(f"{maker} returned a Python {kind.__name__}, but declares {wanted}. {remedy}")

    return checked


def _for_type(declared: DataType, part: Callable[[DataType, bool], Convert]) -> Convert:
    if isinstance(declared, ArrayType):
        return _array(part(declared.elementType, declared.containsNull))
    if isinstance(declared, MapType):
        return _map(part(declared.keyType, False), part(declared.valueType, declared.valueContainsNull))
    if isinstance(declared, StructType):
        return _struct(declared.names, [part(field.dataType, field.nullable) for field in declared])
    if isinstance(declared, DecimalType):
        return _decimal(declared.precision, declared.scale)
    if bits := INTEGER_BITS.get(declared.typeName()):
        return _integer(bits)
    scalars: dict[str, Convert] = {
        "double": _double,
        "float": _float,
        "boolean": _boolean,
        "string": _string,
        "binary": _binary,
        "date": _date,
        "timestamp": _timestamp,
        "timestamp_ntz": _local_timestamp,
        "daytimeinterval": _instance_of(timedelta),
        "yearmonthinterval": _integer(32),
        "time": _instance_of(time),
        "void": _instance_of(type(None)),
    }
    # Variants, geometries and user-defined types serialize themselves, and raise if they cannot.
    return scalars.get(declared.typeName(), _instance_of(object))


def _unboxed(value: Any) -> Any:
    """Return Python's own form of a scalar of numpy, pandas or Arrow."""
    library, name = type(value).__module__.partition(".")[0], type(value).__name__
    if library == "numpy" and name in ("datetime64", "timedelta64"):
        import pandas as pd

        return _unboxed(pd.Series([value]).iloc[0])
    if library == "numpy" and getattr(value, "ndim", None) == 0:
        return value.item()
    if library == "pyarrow" and hasattr(value, "as_py"):
        return value.as_py()
    return None if library == "pandas" and name in ("NAType", "NaTType") else value


def _required(convert: Convert) -> Convert:
    def required(value: Any) -> Any:
        if (result := convert(value)) is None:
            raise _Loss("It has a null where the type allows none, so leave that out or make the type nullable.")
        return result

    return required


def _instance_of(kind: type) -> Convert:
    def convert(value: Any) -> Any:
        if not isinstance(value, kind) or getattr(value, "nanoseconds", 0):
            raise _Loss(_MISMATCH)
        return value

    return convert


def _number(value: Any) -> Decimal:
    """Return the number as it is written, so that the float 0.1 has one decimal place."""
    if isinstance(value, float):
        if EXACT_FLOATS <= abs(value) < math.inf:
            raise _Loss(_ROUNDED)
        value = float.__repr__(value)
    if not isinstance(value, int | str | Decimal):
        raise _Loss(_MISMATCH)
    number = Decimal(value)
    if not number.is_finite():
        raise _Loss("The value is NaN or infinite, so return None instead.")
    return number


def _integer(bits: int) -> Convert:
    low, high = -(2 ** (bits - 1)), 2 ** (bits - 1) - 1

    def convert(value: Any) -> int:
        number = value if type(value) is int else _number(value)
        if not low <= number <= high:
            raise _Loss(_RANGE)
        if (whole := int(number)) != number:
            raise _Loss("The value has a fraction, so round it or declare double.")
        return whole

    return convert


def _decimal(precision: int, scale: int) -> Convert:
    step, context = Decimal(1).scaleb(-scale), Context(prec=precision, traps=[Inexact, InvalidOperation])

    def convert(value: Any) -> Decimal:
        number = _number(value)
        try:
            return context.quantize(number, step)
        except Inexact:
            raise _Loss(f"The value has more decimal places, so return round(value, {scale}).") from None
        except InvalidOperation:
            raise _Loss(_RANGE) from None

    return convert


def _double(value: Any) -> float:
    if isinstance(value, float):
        return float(value)
    number = _number(value)
    result = float(number)
    if result != number and (isinstance(value, int) or Decimal(repr(result)) != number):
        raise _Loss("The value has more digits than the type, so return float(value) or declare a decimal.")
    return result


def _float(value: Any) -> float:
    """Python has no floats of 32 bits, so declaring them asks for rounding, except of an integer."""
    result = _double(value)
    if MAX_FLOAT32 < abs(result) < math.inf or (isinstance(value, int) and array("f", [result])[0] != value):
        raise _Loss(_RANGE)
    return result


def _boolean(value: Any) -> bool:
    if isinstance(value, str) and value.lower() in ("true", "false"):
        return value.lower() == "true"
    if not isinstance(value, int | float | Decimal) or value not in (0, 1):
        raise _Loss(_MISMATCH)
    return bool(value)


def _string(value: Any) -> str:
    if isinstance(value, str):
        if not value.isascii():
            # The JVM would turn half a surrogate pair into a question mark.
            value.encode()
        return str.__str__(value)
    if isinstance(value, bool):
        return "true" if value else "false"
    has_text = isinstance(value, int | float) or type(value).__str__ is not object.__str__
    if not has_text or hasattr(value, "__len__"):
        raise _Loss("Declare the type that it returns, or make text of the value, as json.dumps does.")
    return str(value)


def _binary(value: Any) -> bytes:
    if not isinstance(value, str | bytes | bytearray | memoryview):
        raise _Loss(_MISMATCH)
    return value.encode() if isinstance(value, str) else bytes(value)


def _datetime(value: Any) -> datetime:
    if (isinstance(value, str) and _NANOSECONDS.search(value)) or getattr(value, "nanosecond", 0):
        raise _Loss("The value has nanoseconds, so round it to microseconds.")
    if isinstance(value, str):
        return datetime.fromisoformat(value)
    if not isinstance(value, date):
        raise _Loss(_MISMATCH)
    return datetime.combine(value, value.timetz() if isinstance(value, datetime) else time())


def _date(value: Any) -> date:
    result = _datetime(value)
    if result.time() != time():
        raise _Loss("The value has a time of day, so return its date or declare timestamp.")
    return result.date()


def _timestamp(value: Any) -> datetime:
    result = value if type(value) is datetime else _datetime(value)
    return result.astimezone(UTC).replace(tzinfo=None) if result.tzinfo else result


def _local_timestamp(value: Any) -> datetime:
    result = _datetime(value)
    if result.utcoffset():
        raise _Loss("The value has a time zone, so remove it or declare timestamp.")
    return result.replace(tzinfo=None)


def _array(element: Convert) -> Convert:
    def convert(value: Any) -> list[Any]:
        if isinstance(value, set | frozenset):
            raise _Loss("A set has no fixed order, so return sorted(value).")
        if isinstance(value, str | bytes | bytearray | Mapping) or not hasattr(value, "__iter__"):
            raise _Loss(_MISMATCH)
        return [element(each) for each in value]

    return convert


def _map(key: Convert, item: Convert) -> Convert:
    def convert(value: Any) -> dict[Any, Any]:
        # Arrow's form of a map is a list of pairs.
        pairs = list(value.items()) if isinstance(value, Mapping) else value
        if not isinstance(pairs, list) or not all(isinstance(each, tuple) for each in pairs):
            raise _Loss(_MISMATCH)
        result = {key(name): item(each) for name, each in pairs}
        if len(result) != len(value):
            raise _Loss("Two keys are equal in that type, so return only one of them.")
        return result

    return convert


def _struct(names: list[str], fields: list[Convert]) -> Convert:
    declared, row = set(names), Row(*names)

    def convert(value: Any) -> Any:
        if isinstance(value, tuple | list):
            if len(value) != len(names):
                raise _Loss("The number of fields differs, so return one value for each declared field.")
            labels = getattr(value, "__fields__", None) or getattr(value, "_fields", names)
            if labels != names and set(labels) == declared:
                value = [value[labels.index(name)] for name in names]
            return row(*[field(each) for field, each in zip(fields, value, strict=True)])
        members = value if isinstance(value, Mapping) else getattr(value, "__dict__", None)
        if members is None:
            raise _Loss(_MISMATCH)
        # More fields are a selection, and fewer are nulls. Both at once is how a misspelled name looks.
        if not (members.keys() >= declared or members.keys() <= declared):
            missing = min(declared.difference(members))
            raise _Loss(f"It lacks {missing} and has an undeclared field, so return exactly the declared fields.")
        return {name: field(members.get(name)) for name, field in zip(names, fields, strict=True)}

    return convert
