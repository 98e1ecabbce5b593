"""The dates, times and timestamps of Debezium's `time.precision.mode=structured`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from ratchet.spec.types import Timestamp, Type
from ratchet.values.unfit import Unfit

_DATE, _TIME = ("year", "month", "day"), ("hour", "minute", "second", "nanos")
_FIELDS = {"date": _DATE, "time": _TIME, "timestamp": _DATE + _TIME}
_OPTIONAL = {"offsetSeconds", "zoneId", "specialValue", "precision"}
_SPECIAL = {"POSITIVE_INFINITY": "infinity", "NEGATIVE_INFINITY": "-infinity"}


def logical_type_of(value: Mapping[str, Any]) -> str | None:
    """Return the logical type of a schemaless value that has the fields of a structured type."""
    names = value.keys() - _OPTIONAL
    return next((logical for logical, fields in _FIELDS.items() if names == set(fields)), None)


def iso_text(kind: Type, logical: str, value: Mapping[str, Any]) -> str:
    """Format the fields as ISO 8601, whose parser checks their ranges. Raises Unfit if one is no integer."""
    if special := _SPECIAL.get(str(value.get("specialValue"))):
        return special
    parts = {name: value.get(name) for name in _FIELDS[logical]} | {"offsetSeconds": value.get("offsetSeconds") or 0}
    numbers: dict[str, int] = dict.fromkeys(_DATE + _TIME, 0)
    for name, part in parts.items():
        if type(part) is not int or part.bit_length() > 32:
            raise Unfit(f"a structured {logical} without a valid {name}", kind)
        numbers[name] = part
    year, month, day, hour, minute, second, nanos, offset = numbers.values()
    if logical == "time" and 0 <= hour < 24 and 0 <= minute < 60 and 0 <= second < 60:
        # The connector's other modes send a time with a zone in UTC.
        time = _clock((hour * 3600 + minute * 60 + second - offset) % 86_400)
    else:
        time = f"{hour:02}:{minute:02}:{second:02}"
    date, time = f"{year:04}-{month:02}-{day:02}", f"{time}.{nanos:09}"
    is_local = isinstance(kind, Timestamp) and kind.zone and value.get("offsetSeconds") is None
    zone = "" if is_local else ("-" if offset < 0 else "+") + _clock(abs(offset))
    return {"date": date, "time": time, "timestamp": f"{date}T{time}{zone}"}[logical]


def _clock(seconds: int) -> str:
    return f"{seconds // 3600:02}:{seconds // 60 % 60:02}:{seconds % 60:02}"
