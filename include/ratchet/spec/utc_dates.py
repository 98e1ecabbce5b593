"""Finds the SQL expressions that take a date or a time of day from a timestamp without naming a time zone.

Spark runs in UTC. An *instant* is a timestamp that has not been shifted to a zone's local time.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import cache
from itertools import pairwise

from ratchet.spec.clock import with_time
from ratchet.spec.columns import Column
from ratchet.spec.statement import Statement
from ratchet.spec.tokens import Token, tokens_of
from ratchet.spec.types import Array, Map, Struct, Timestamp, Type
from ratchet.spec.zones import ZoneInfo

Expression = Sequence[Token]

_HOUR, _DAY = timedelta(hours=1), timedelta(days=1)
_CALENDAR = frozenset(
    """
    add_months date date_add date_diff date_sub dateadd datediff day dayname dayofmonth dayofweek dayofyear hour
    last_day left month monthname months_between next_day quarter substr substring to_date trunc try_to_date unix_date
    weekday weekofyear year
    """.split()
)
"""Functions that read the UTC date or hour of each timestamp among their arguments."""
_FROM_NUMBERS = frozenset("from_unixtime timestamp_micros timestamp_millis timestamp_seconds".split())
_PRESERVING = frozenset(
    """
    array_max array_min coalesce element_at explode explode_outer get greatest ifnull inline inline_outer least nullif
    nvl posexplode posexplode_outer string timestamp to_timestamp try_element_at try_to_timestamp
    """.split()
)
"""Functions whose result has the type of their first argument, or of an element of it."""
_ARITHMETIC = ("date_add", "date_diff", "dateadd", "datediff", "timestampadd")
"""With a unit and two more arguments, these work on elapsed time."""
_TIME_ARGUMENTS = {"date_trunc": 1, "time_bucket": 1, "if": 1, "nvl2": 1, **dict.fromkeys(_ARITHMETIC[::2], 2)}
"""The position from which the arguments of other functions give the result its type."""
_SUBMINUTE = re.compile(r"(micro|milli)?sec(ond)?s?|s|epoch")
_MINUTE = re.compile(r"min(ute)?s?|m")
_CALLS_NOTHING = {"AND", "CASE", "ELSE", "FROM", "NOT", "OR", "THEN", "WHEN"}


@cache
def is_aligned(zone: str, length: timedelta) -> bool:
    """Return whether periods of this length have the same boundaries in a zone as in UTC, within the next year."""
    now = datetime.now(UTC)
    return not any(((now + day * _DAY).astimezone(ZoneInfo(zone)).utcoffset() or _DAY) % length for day in range(366))


@dataclass(frozen=True)
class UtcDate:
    """An expression as it is written, and its pieces: text and timestamps in turn."""

    text: str
    pieces: tuple[str, ...]

    def in_zone(self, zone: str) -> str:
        """Return the expression with its timestamps converted."""
        pieces = enumerate(self.pieces)
        return "".join(f"from_utc_timestamp({piece}, '{zone}')" if number % 2 else piece for number, piece in pieces)


class UtcDates:
    """Examines the expressions of one query, whose dates are meant to be in `zone`."""

    def __init__(self, columns: Iterable[Column], zone: str) -> None:
        self._zone = zone
        self.types: dict[str, Type | None] = dict.fromkeys(("_timestamp", "_txn_time"), Timestamp())
        """The type of each lowercase name, as far as it leads to instants."""
        self.types |= {column.name.lower(): column.type for column in columns}

    def in_statement(self, statement: Statement) -> Iterator[UtcDate]:
        """Yield the UTC dates of a statement."""
        for text in statement.generators:
            yield from self.in_item(with_time(text, "now()", self.types), is_generator=True)
        for text in filter(None, (*statement.items, statement.condition)):
            yield from self.in_item(with_time(text, "now()", {*self.types, *statement.generated}))

    def in_item(self, text: str, *, is_generator: bool = False) -> Iterator[UtcDate]:
        """Yield the UTC dates of an expression, and remember the type of its alias."""
        yield from self._in_expression(text)
        expression, names = _without_alias(tokens_of(text))
        result = self.type_of(expression)
        if names and isinstance(result, Struct) and expression[0].keyword.startswith("INLINE"):
            self.types |= dict(zip(names, (member.type for member in result.members), strict=False))
        elif names and is_generator:
            self.types[names[-1]] = result
        elif names:
            # A column takes precedence over an alias of the same name.
            self.types.setdefault(names[-1], result)

    def _in_expression(self, text: str) -> Iterator[UtcDate]:
        if is_aligned(self._zone, _DAY):
            return
        tokens = tokens_of(text)
        for index, token in enumerate(tokens):
            if token.keyword == "DATE" and [each.text for each in tokens[max(index - 2, 0) : index]] == [":", ":"]:
                start = _operand_start(tokens, index - 3)
                whole, times = tokens[start : index + 1], [tokens[start : index - 2]]
            elif token.name and tokens[index + 1 : index + 2] and tokens[index + 1].text == "(":
                whole = tokens[index : _closing(tokens, index + 1) + 1]
                times = self._calendar_arguments(*_call(whole))
            else:
                continue
            if instants := [each for each in times if isinstance(self.type_of(each), Timestamp)]:
                yield _describe(text, whole, instants)
            elif token.keyword == "FROM_UNIXTIME" and _formats_date(_call(whole)[1]):
                seconds, pattern = (_text(text, each) for each in _call(whole)[1])
                yield UtcDate(_text(text, whole), ("date_format(", f"timestamp_seconds({seconds})", f", {pattern})"))

    def _calendar_arguments(self, name: str, arguments: list[Expression]) -> list[Expression]:
        """Return the arguments from which a call reads something that depends on the zone."""
        if name in ("cast", "try_cast"):
            value, target = _split_at(arguments[0], "AS")
            return [value] if _word(target) == "date" else []
        if name == "extract":
            arguments = list(_split_at(arguments[0], "FROM"))
        if name in ("date_trunc", "date_part", "datepart", "extract"):
            unit = _word(arguments[0])
            is_hourly = _MINUTE.fullmatch(unit) or (name == "date_trunc" and unit == "hour")
            is_same = _SUBMINUTE.fullmatch(unit) or (is_hourly and is_aligned(self._zone, _HOUR))
            return [] if is_same or (name, unit) == ("date_trunc", "minute") else arguments[1:2]
        if name == "time_bucket":
            length = _interval(arguments[0])
            return [] if len(arguments) > 2 or (length and is_aligned(self._zone, length)) else arguments[1:2]
        if name in ("date_format", "to_char", "to_varchar"):
            return arguments[:1] if _has_local_fields(arguments[-1]) else []
        if name == "minute":
            return [] if is_aligned(self._zone, _HOUR) else arguments
        return arguments if name in _CALENDAR and not (name in _ARITHMETIC and len(arguments) == 3) else []

    def type_of(self, expression: Expression) -> Type | None:
        """Return `Timestamp` for an instant, or the type of a collection or struct that may hold instants."""
        if not expression:
            return None
        outer = [(index, token) for index, token in enumerate(expression) if token.depth == expression[0].depth]
        if expression[0].keyword == "CASE" and expression[-1].keyword == "END":
            words = [index for index, token in outer if token.keyword in ("WHEN", "THEN", "ELSE", "END")]
            branches = (expression[a + 1 : b] for a, b in pairwise(words) if expression[a].keyword in ("THEN", "ELSE"))
            return self._first_type(branches)
        if signs := [index for index, token in outer if token.text in ("+", "-")]:
            # The difference of two instants is an interval.
            terms = [self.type_of(expression[a + 1 : b]) for a, b in pairwise([-1, *signs, len(expression)])]
            return Timestamp() if sum(isinstance(each, Timestamp) for each in terms) == 1 else None
        last = expression[-1]
        if last.text == "]":
            opening = max((index for index, token in outer if token.text == "["), default=0)
            return _element(self.type_of(expression[:opening]))
        if len(expression) > 2 and expression[-2].text == ".":
            parent = self.type_of(expression[:-2])
            is_qualified = len(expression) == 3 and _word(expression[:1]) not in self.types
            return self.type_of([last]) if is_qualified else _member(parent, _word([last]))
        if len(expression) > 3 and expression[-2].text == expression[-3].text == ":":
            return self.type_of(expression[:-3]) if last.keyword in ("STRING", "TIMESTAMP") else None
        if len(expression) == 1:
            return self.types.get(_word(expression)) if last.name else None
        if expression[0].text == "(" and _closing(expression, 0) == len(expression) - 1:
            return self.type_of(expression[1:-1])
        is_call = expression[1].text == "(" and _closing(expression, 1) == len(expression) - 1
        return self._result_type(*_call(expression)) if is_call else None

    def _result_type(self, name: str, arguments: list[Expression]) -> Type | None:
        if name in _FROM_NUMBERS or name == "now":
            return None if _formats_date(arguments) and name == "from_unixtime" else Timestamp()
        if name in ("cast", "try_cast"):
            value, target = _split_at(arguments[0], "AS")
            return self.type_of(value) if _word(target).startswith(("string", "timestamp")) else None
        if name in _PRESERVING:
            result = self._first_type(arguments)
            return result if name in ("coalesce", "ifnull", "nvl") else _element(result) or result
        if name in _TIME_ARGUMENTS and not self._calendar_arguments(name, arguments):
            return self._first_type(arguments[_TIME_ARGUMENTS[name] :])
        return None

    def _first_type(self, expressions: Iterable[Expression]) -> Type | None:
        types = map(self.type_of, expressions)
        return next((each for each in types if isinstance(each, Timestamp | Array | Map | Struct)), None)


def _describe(text: str, whole: Expression, instants: Sequence[Expression]) -> UtcDate:
    pieces: list[str] = []
    position = whole[0].start
    for each in instants:
        pieces += [text[position : each[0].start], _text(text, each)]
        position = each[-1].end
    return UtcDate(_text(text, whole), (*pieces, text[position : whole[-1].end]))


def _text(text: str, expression: Expression) -> str:
    return text[expression[0].start : expression[-1].end]


def _word(expression: Expression) -> str:
    """Return a name, keyword or string literal in lowercase, without its quotes."""
    return "".join(token.name or token.text.strip("'\"") for token in expression).lower()


def _closing(tokens: Expression, opening: int) -> int:
    return next(index for index in range(opening + 1, len(tokens)) if tokens[index].depth <= tokens[opening].depth)


def _operand_start(tokens: Expression, end: int) -> int:
    """Return where the name, call or parenthesized expression begins that ends at an index."""
    start = max(end, 0)
    if tokens[start].text == ")":
        start = max(index for index in range(start) if tokens[index].depth == tokens[start].depth)
        start -= bool(start and tokens[start - 1].name and tokens[start - 1].keyword not in _CALLS_NOTHING)
    return _operand_start(tokens, start - 2) if start > 1 and tokens[start - 1].text == "." else start


def _call(call: Expression) -> tuple[str, list[Expression]]:
    """Return a call's lowercase name and its arguments, of which there is at least an empty one."""
    commas = [index for index, token in enumerate(call) if token.text == "," and token.depth == call[0].depth + 1]
    return _word(call[:1]), [call[a + 1 : b] for a, b in pairwise([1, *commas, len(call) - 1])]


def _split_at(expression: Expression, keyword: str) -> tuple[Expression, Expression]:
    for index, token in enumerate(expression):
        if token.keyword == keyword and token.depth == expression[0].depth:
            return expression[:index], expression[index + 1 :]
    return expression, ()


def _without_alias(item: Expression) -> tuple[Expression, list[str]]:
    expression, alias = _split_at(item, "AS")
    if not alias and len(item) > 1 and item[-1].name and (item[-2].name or item[-2].text == ")"):
        expression, alias = item[:-1], item[-1:]
    return expression, [token.name.lower() for token in alias if token.name]


def _has_local_fields(pattern: Expression) -> bool:
    """Return whether a pattern prints a date or hour, and not its zone."""
    text = "".join(token.text for token in pattern)
    return not re.search(r"[XxZzVO]|UTC", text) and bool(re.search(r"[yMLdDEFQqHhKka]", text))


def _formats_date(arguments: Sequence[Expression]) -> bool:
    """Return whether the arguments of from_unixtime ask for a date, and not for a whole timestamp as text."""
    return (
        len(arguments) == 2 and all(arguments) and _has_local_fields(arguments[1]) and "ss" not in _word(arguments[1])
    )


def _interval(expression: Expression) -> timedelta | None:
    match = re.fullmatch(r"interval(\d{1,9})\s*(second|minute|hour)s?", _word(expression))
    return timedelta(**{f"{match[2]}s": int(match[1])}) if match else None


def _element(collection: Type | None) -> Type | None:
    return (
        collection.element
        if isinstance(collection, Array)
        else collection.value
        if isinstance(collection, Map)
        else None
    )


def _member(parent: Type | None, name: str) -> Type | None:
    members = parent.members if isinstance(parent, Struct) else ()
    return next((member.type for member in members if member.name.lower() == name), None)
