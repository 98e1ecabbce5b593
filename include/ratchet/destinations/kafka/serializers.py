"""Serializers for Kafka record values."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any

from psycopg import sql

from ratchet.destinations import sql_encoding as rendered
from ratchet.destinations.sql_encoding import Expression
from ratchet.spec.columns import Column

Row = tuple[Any, ...]
Record = tuple[str | bytes | None, str | bytes | None, str]
"""(value, key, header). The value is None for a tombstone."""
Refused = Callable[[str, str], Exception]
"""Builds the error for a row that cannot be serialized, from its header and the reason."""
_UNKEPT = "a value that JSON does not hold (NaN, an infinity, JSON's null, a day outside of the years 1 to 9999)"


class RecordValues(ABC):
    """Converts rows to records."""

    asked: list[Expression]
    """The expressions to select for each row, before its key and header."""

    @abstractmethod
    def records(self, rows: Iterable[Row], refused: Refused) -> Iterator[Record]:
        """Yield one record per row, in order."""


class JsonValues(RecordValues):
    """Serializes rows as JSON objects."""

    def __init__(self, fields: Sequence[Column], *, keyed: bool):
        value = rendered.json_of(fields)
        if keyed:
            value = sql.SQL("case when _txid is not null then {} end").format(value)
        self.asked = [rendered.unfit_of(fields), value]

    def records(self, rows: Iterable[Row], refused: Refused) -> Iterator[Record]:
        for unfit, value, key, said in rows:
            if unfit is not None:
                raise refused(said, f"column {unfit} has {_UNKEPT}")
            yield value, key, said
