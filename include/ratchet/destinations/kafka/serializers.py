"""Serializers for Kafka record values."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any

from psycopg import sql

from ratchet.destinations import sql_encoding
from ratchet.destinations.sql_encoding import Expression
from ratchet.spec.columns import Column

Row = tuple[Any, ...]
Record = tuple[str | bytes | None, str | bytes | None, str]
"""(value, key, header). The value is None for a tombstone."""
Refused = Callable[[str, str], Exception]
"""Builds the error for a row that cannot be serialized, from its header and the reason."""
_UNSUPPORTED_VALUE = (
    "a value that JSON cannot represent (NaN, infinity, JSON null, or a date outside the years 1 to 9999)"
)


class Serializer(ABC):
    """Converts rows to records."""

    expressions: list[Expression]
    """The expressions to select for each row, before its key and header."""

    @abstractmethod
    def records(self, rows: Iterable[Row], refused: Refused) -> Iterator[Record]:
        """Yield one record per row, in order."""


class JsonSerializer(Serializer):
    """Serializes rows as JSON objects."""

    def __init__(self, fields: Sequence[Column], *, keyed: bool):
        value = sql_encoding.json_of(fields)
        if keyed:
            value = sql.SQL("case when _txid is not null then {} end").format(value)
        self.expressions = [sql_encoding.unfit_of(fields), value]

    def records(self, rows: Iterable[Row], refused: Refused) -> Iterator[Record]:
        for unfit, value, key, header in rows:
            if unfit is not None:
                raise refused(header, f"column {unfit} has {_UNSUPPORTED_VALUE}")
            yield value, key, header
