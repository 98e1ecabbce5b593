"""The choice between the names of a column's field, as in `cost int from cost or price`.

A row is read from the first field that is neither missing nor null. Null cannot count as a value, because Avro, CSV and
change events have no other way to omit a field of their schema. The fields after the chosen one are not converted.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TypeVar

from ratchet.values.unfit import Unfit

Location = TypeVar("Location")


def choose(locations: Sequence[Location], read: Callable[[Location], object], absent: object, null: object) -> Location:
    """Return the first location that has a value, or else the first that is `null`, or else the first.

    A location for which `read` raises Unfit has a value, so that an invalid field is reported instead of skipped.
    """
    nulls: list[Location] = []
    for location in locations:
        try:
            value = read(location)
        except Unfit:
            return location
        if value is absent:
            continue
        if value != null:
            return location
        nulls.append(location)
    return (nulls or locations)[0]
