"""Declared columns: one small DDL for the spec, Spark and PostgreSQL alike, and its only parser.

    name type [from source [or source ...]] [not null], ...

A type is `string`, `boolean`, `smallint`, `int`, `bigint`, `float`, `double`, `decimal(p,s)`, `date`, `time`,
`timestamp`, `timestamp(seconds|millis|micros|nanos)`, either with `strict` behind it, `binary`, `uuid`, `json`,
`array<type>`, `map<string, type>` or `struct<name: type [not null], ...>`. Types and keywords may be in capitals.

A source is the path of a field in the message, `order.id` or `"@meta"."user-id"`, each name exactly as it is sent;
without one it is the field with the column's name. `_timestamp`, `_topic`, `_key`, `_headers` and `_headers.name`
without quotes are parts of the record, and `_txn_time` is the time of its transaction. A field that is named like other
metadata needs quotes too. The sources after `or` are earlier names of the field.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Literal, get_args

from ratchet.errors import SpecError
from ratchet.spec.quoting import python_fragment
from ratchet.spec.types import (
    MICROS,
    NAMED,
    Array,
    Decimal,
    Floating,
    Integer,
    Map,
    Member,
    String,
    Struct,
    Timestamp,
    Type,
    Unit,
    quoted,
)

IDENTIFIER = re.compile(r"[A-Za-z][A-Za-z0-9_]{0,62}")
TABLE = re.compile(r"([a-z][a-z0-9_]{0,62}\.)?[a-z][a-z0-9_]{0,62}")

DEEPEST = 32
"""So many types may be within each other."""


@dataclass(frozen=True)
class FieldPath:
    """A field of the message: its name, or names from the outermost object inwards."""

    names: tuple[str, ...]

    def __str__(self) -> str:
        first = f'"{self.names[0]}"' if self.names[0] in _METADATA else quoted(self.names[0])
        return ".".join((first, *map(quoted, self.names[1:])))


Part = Literal["_timestamp", "_topic", "_key", "_headers", "_txn_time"]
_PARTS: tuple[Part, ...] = get_args(Part)
_METADATA = (*_PARTS, "_partition", "_offset", "_n", "_record", "_deleted", "_txid")
"""The names that ratchet gives to columns of its own. After `from`, they need quotes to name a field."""


@dataclass(frozen=True)
class RecordPart:
    """A part of the Kafka record; of the headers all, or the last one of a name. Also its transaction's time."""

    part: Part
    header: str | None = None

    def __str__(self) -> str:
        return self.part if self.header is None else f"{self.part}.{quoted(self.header)}"


TXN_TIME = RecordPart("_txn_time")
"""The only source that cannot be read from the record alone."""


@dataclass(frozen=True)
class Column:
    """One declared column.

    `nullable` is false after `not null`. `source` says where its value comes from, where it is declared for a message.
    """

    name: str
    type: Type
    nullable: bool = True
    origin: FieldPath | RecordPart | None = None
    earlier: tuple[FieldPath, ...] = field(default=(), repr=False)
    """The field's earlier names. A row is read from the first of `sources` that is neither missing nor null."""

    @property
    def sources(self) -> tuple[FieldPath | RecordPart, ...]:
        """`source`, followed by `earlier`."""
        return self.source, *self.earlier

    @property
    def source(self) -> FieldPath | RecordPart:
        """The field of the message, or part of the record, that the value comes from."""
        return self.origin or FieldPath((self.name,))

    @property
    def exact(self) -> bool:
        """Whether sums over this column are exact."""
        return isinstance(self.type, Integer | Decimal)

    @property
    def floating(self) -> bool:
        return isinstance(self.type, Floating)

    def __str__(self) -> str:
        said = f" from {' or '.join(map(str, self.sources))}" if self.origin or self.earlier else ""
        return f"{self.name} {self.type}{said}" + ("" if self.nullable else " not null")


@lru_cache(maxsize=1024)
def parse_columns(ddl: str) -> tuple[Column, ...]:
    """The columns of a declaration, in order; kept, since a transaction asks for them hundreds of times.

    Raises SpecError that names the column when a name is no identifier, begins with `_` (hidden columns do), is
    repeated, differs from another only in case (Spark takes the two for one), or has an unknown type.
    """
    return _Parser(ddl).columns()


@lru_cache(maxsize=1024)
def check_columns(ddl: str) -> None:
    """Raise SpecError if a spec cannot have this declaration.

    Unlike `parse_columns`, which also reads the formats in the ledger, this refuses metadata that `from` cannot give.
    """
    parser = _Parser(ddl)
    parser.columns()
    if parser.misread:
        raise SpecError(parser.misread[0])


def column_errors(ddl: str) -> list[str]:
    """Return an error for each invalid column of a declaration, where `parse_columns` stops at the first."""
    errors: list[str] = []
    depth, start = 0, 0
    for token in _tokens(f"{ddl},"):
        depth += (token.text in ("(", "<")) - (token.text in (")", ">"))
        if depth == 0 and token.says(","):
            try:
                if column := ddl[start : token.start].strip():
                    check_columns(column)
            except SpecError as error:
                errors.append(str(error))
            start = token.end
    return errors


_TOKEN = re.compile(r'\s*(?:(?P<quoted>"(?:[^"]|"")*")|(?P<word>[^\s,().<>:"]+)|(?P<sign>[,().<>:"]))', re.DOTALL)
_HALF = re.compile("[\ud800-\udfff]")
_COMBINE = "Declare a column for each, and combine them in a transform"
_NUMBER = re.compile(r"0|[1-9][0-9]?")


@dataclass(frozen=True)
class _Token:
    text: str
    kind: str
    start: int
    end: int

    @property
    def name(self) -> str:
        """The name that the token is, without its quotes."""
        return self.text[1:-1].replace('""', '"') if self.kind == "quoted" else self.text

    def says(self, word: str) -> bool:
        return self.kind != "quoted" and self.text.lower() == word


class _NoType(Exception):
    """Here begins no type."""


class _TooDeep(Exception):
    """A type is nested more than DEEPEST levels deep."""


class _Parser:
    """Reads one declaration from left to right."""

    def __init__(self, ddl: str):
        self._ddl = ddl
        self._tokens = list(_tokens(ddl))
        self._at = 0
        self.misread: list[str] = []
        """An error for each source that looks like metadata, but is parsed as a field."""

    def columns(self) -> tuple[Column, ...]:
        found: dict[str, Column] = {}
        while True:
            column = self._column()
            if other := found.get(column.name.lower()):
                if other.name == column.name:
                    raise SpecError(f"column {column.name!r} is declared twice")
                raise SpecError(
                    f"column {column.name!r} differs from {other.name!r} only in case, which Spark ignores. Rename it "
                    f"and add: from {python_fragment(quoted(column.name))}"
                )
            found[column.name.lower()] = column
            if self._peek() is None:
                return tuple(found.values())
            self._expect(",", column.name)

    def _column(self) -> Column:
        first = self._peek()
        if first is None or first.says(","):
            raise SpecError(f'empty column in {self._ddl!r}. Use the form "name type, name type"')
        self._at += 1
        if first.kind == "quoted" or not IDENTIFIER.fullmatch(first.text):
            metadata = f"For the metadata, write: name type from {first.text}. " if first.text in _PARTS else ""
            raise SpecError(
                f"{first.name!r} is not a legal column name. Use up to 63 letters, digits and underscores, starting "
                f"with a letter. {metadata}To read a field with this name, write: "
                f"name type from {python_fragment(str(FieldPath((first.name,))))}"
            )
        name, kind = first.text, self._declared_type(first.text)
        nullable, origin = True, None
        earlier: tuple[FieldPath, ...] = ()
        while (token := self._peek()) is not None and not token.says(","):
            if nullable and token.says("not"):
                self._not_null(name)
                nullable = False
            elif origin is None and token.says("from"):
                self._at += 1
                origin = self._source(name, kind)
                earlier = self._earlier(name, kind, origin)
            else:
                raise SpecError(
                    f"column {name!r}: syntax error at {self._rest(token.start)!r}. Use the form: name type [from "
                    "source [or source]] [not null]"
                )
        return Column(name, kind, nullable, None if origin == FieldPath((name,)) and not earlier else origin, earlier)

    def _earlier(self, column: str, kind: Type, current: FieldPath | RecordPart) -> tuple[FieldPath, ...]:
        """Parse the `or` clauses after a column's source."""
        paths: list[FieldPath] = []
        while (token := self._peek()) is not None and token.says("or"):
            self._at += 1
            path = self._source(column, kind)
            if not (isinstance(current, FieldPath) and isinstance(path, FieldPath)):
                part = path if isinstance(path, RecordPart) else current
                raise SpecError(f'column {column!r}: "or" takes only fields of the message, not {part}. {_COMBINE}')
            for other in (current, *paths):
                if other == path:
                    raise SpecError(f"column {column!r} names the field {path} twice. Remove one")
                if other.names[: len(path.names)] == path.names[: len(other.names)]:
                    raise SpecError(
                        f"column {column!r}: one of {other} and {path} contains the other. Declare the outer field as "
                        "json, and extract the value in a transform"
                    )
            paths.append(path)
        return tuple(paths)

    def _declared_type(self, name: str) -> Type:
        start = self._at
        try:
            return self._type(0)
        except _TooDeep:
            raise SpecError(
                f"column {name!r} has types nested more than {DEEPEST} levels deep. Declare the inner part as json"
            ) from None
        except _NoType:
            begin = self._tokens[start].start if start < len(self._tokens) else len(self._ddl)
            decimal, timestamp = "decimal(p,s) with s ≤ p ≤ 38", f"timestamp({'|'.join(get_args(Unit))})"
            known = ", ".join([*NAMED, decimal, timestamp, "array<…>", "map<string, …>", "struct<…>"])
            raise SpecError(
                f"column {name!r} has the unknown type {self._rest(begin)!r}. Supported types: {known}"
            ) from None

    def _rest(self, begin: int) -> str:
        """The text from here to the end of the column, for an error, without what stands behind the type."""
        depth, end = 0, begin
        for token in self._tokens:
            if token.start < begin:
                continue
            if depth == 0 and (token.says(",") or (token.start > begin and (token.says("not") or token.says("from")))):
                break
            depth += token.text in ("(", "<")
            depth -= token.text in (")", ">")
            end = token.end
        said = " ".join(self._ddl[begin:end].split())
        return said if len(said) <= 80 else said[:80] + "…"

    def _type(self, depth: int) -> Type:
        token = self._take()
        word = token.text.lower() if token.kind == "word" else ""
        if depth > DEEPEST:
            raise _TooDeep
        match word:
            case "decimal":
                return self._decimal()
            case "timestamp":
                return self._timestamp()
            case "array":
                self._sign("<")
                element = self._type(depth + 1)
                self._sign(">")
                return Array(element)
            case "map":
                self._sign("<")
                if not self._take().says("string"):
                    raise _NoType
                self._sign(",")
                value = self._type(depth + 1)
                self._sign(">")
                return Map(value)
            case "struct":
                return self._struct(depth)
            case _:
                if word not in NAMED:
                    raise _NoType
                return NAMED[word]

    def _decimal(self) -> Decimal:
        self._sign("(")
        precision = self._number()
        self._sign(",")
        scale = self._number()
        self._sign(")")
        if not 1 <= precision <= 38 or scale > precision:
            raise _NoType
        return Decimal(precision, scale)

    def _timestamp(self) -> Timestamp:
        unit: Unit | None = None
        token = self._peek()
        if token is not None and token.says("("):
            self._at += 1
            said = self._take().text.lower()
            if said not in MICROS:
                raise _NoType
            unit = said
            self._sign(")")
            token = self._peek()
        strict = token is not None and token.says("strict")
        self._at += strict
        return Timestamp(unit, strict)

    def _struct(self, depth: int) -> Struct:
        self._sign("<")
        members: dict[str, Member] = {}
        while True:
            token = self._take()
            if token.kind == "sign" or _HALF.search(token.name) or token.name.lower() in members:
                raise _NoType
            self._sign(":")
            kind, nullable = self._type(depth + 1), True
            following = self._peek()
            if following is not None and following.says("not"):
                self._not_null(token.name)
                nullable = False
            members[token.name.lower()] = Member(token.name, kind, nullable)
            following = self._take()
            if following.says("from"):
                raise SpecError(
                    f"struct member {token.name!r} cannot have a from clause. Give it a column of its own, or declare "
                    "a member for each name and combine them in a transform"
                )
            if following.says(">"):
                return Struct(tuple(members.values()))
            if not following.says(","):
                raise _NoType

    def _source(self, column: str, kind: Type) -> FieldPath | RecordPart:
        """What stands behind `from`."""
        tokens = [self._path_part(column)]
        while (token := self._peek()) is not None and token.says("."):
            self._at += 1
            tokens.append(self._path_part(column))
        names = tuple(token.name for token in tokens)
        if tokens[0].kind != "quoted" and (problem := _metadata_problem(names, kind)):
            path = python_fragment(str(FieldPath(names)))
            self.misread.append(f"column {column!r}: {problem}, or quote the name to read a field: from {path}")
            return FieldPath(names)
        if tokens[0].kind == "quoted" or names[0] not in _PARTS:
            return FieldPath(names)
        part = names[0]
        if len(names) > (2 if part == "_headers" else 1):
            raise SpecError(
                f"column {column!r}: {part} has no such part. To read a field with this name, quote it: "
                f"from {python_fragment(str(FieldPath((part,))))}"
            )
        if part == "_timestamp" and not isinstance(kind, Timestamp):
            raise SpecError(f"column {column!r}: the record's timestamp must be declared as timestamp, not {kind}")
        if part == "_topic" and not isinstance(kind, String):
            raise SpecError(f"column {column!r}: the record's topic must be declared as string, not {kind}")
        return RecordPart(part, names[1] if len(names) == 2 else None)

    def _path_part(self, column: str) -> _Token:
        token = self._peek()
        if token is None or token.kind == "sign" or (token.kind == "word" and quoted(token.text) != token.text):
            said = "" if token is None else f", not {token.text!r}"
            raise SpecError(
                f"column {column!r}: expected a field name after from{said}. Quote names with special characters, as "
                'in "user-id"'
            )
        if _HALF.search(token.name):
            raise SpecError(f"column {column!r}: field name {token.name!r} contains an unpaired surrogate")
        self._at += 1
        return token

    def _not_null(self, column: str) -> None:
        self._at += 1
        token = self._peek()
        if token is None or not token.says("null"):
            raise SpecError(f'column {column!r}: expected "null" after "not"')
        self._at += 1

    def _number(self) -> int:
        said = self._take().text
        if not _NUMBER.fullmatch(said):
            raise _NoType
        return int(said)

    def _sign(self, sign: str) -> None:
        if not self._take().says(sign):
            raise _NoType

    def _expect(self, sign: str, column: str) -> None:
        token = self._peek()
        if token is None or not token.says(sign):
            raise SpecError(f'column {column!r}: expected "{sign}" after its declaration')
        self._at += 1

    def _peek(self) -> _Token | None:
        return self._tokens[self._at] if self._at < len(self._tokens) else None

    def _take(self) -> _Token:
        token = self._peek()
        if token is None:
            raise _NoType
        self._at += 1
        return token


def _metadata_problem(names: tuple[str, ...], kind: Type) -> str | None:
    """Explain why an unquoted source cannot give the metadata that it names, and how to get that metadata."""
    name = names[0]
    if name == TXN_TIME.part and (len(names) > 1 or not isinstance(kind, Timestamp)):
        return f"the transaction's time is a timestamp. Declare it as timestamp from {name}"
    if name in _PARTS or name not in _METADATA:
        return None
    remedy = "Query the sink's own column _txid" if name == "_txid" else f"Copy {name} into a column in a transform"
    return f"from cannot read the metadata column {name}. {remedy}"


def _tokens(ddl: str) -> Iterator[_Token]:
    at, end = 0, len(ddl.rstrip())
    while at < end:
        found = _TOKEN.match(ddl, at)
        assert found is not None  # every character but white space begins a token
        kind = str(found.lastgroup)
        yield _Token(found[kind], kind, found.start(kind), found.end(kind))
        at = found.end()
