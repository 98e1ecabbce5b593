"""Type inference shared by the schema languages: a lossless column type for each field, or why none exists."""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from ratchet.spec.columns import DEEPEST, Column, FieldPath
from ratchet.spec.types import (
    Array,
    Binary,
    Date,
    Decimal,
    Floating,
    Integer,
    Json,
    Map,
    Member,
    String,
    Struct,
    Time,
    Timestamp,
    Type,
    Uuid,
    quoted,
)

Path = tuple[str, ...]
InferredType = tuple[Type, bool]
"""A field's type and whether it is nullable."""

ELEMENT = "[]"
"""The path step for an array element or a map value."""
_INSTEAD = 'declare a column as: name type from "…"'
RECURSIVE_TYPE = "its type is recursive; declare it as json"
_SYSTEM_COLUMNS = frozenset({"tableoid", "xmin", "cmin", "xmax", "cmax", "ctid"})
"""PostgreSQL has these columns in every table."""
_MAX_NAME = 63
_DIGITS = {16: 5, 32: 10, 64: 19}
"""Maximum decimal digits by integer width."""


class UnsupportedType(Exception):
    """No column type holds the field without loss. The message gives the reason."""


@dataclass(frozen=True)
class Remark:
    """A note about a field, for the user to review before adopting the columns."""

    path: Path
    said: str
    left_out: bool

    def __str__(self) -> str:
        path = "".join(f"{'' if name == ELEMENT or not i else '.'}{_shown(name)}" for i, name in enumerate(self.path))
        return f"{path} is left out: {self.said}" if self.left_out else f"{path}: {self.said}"


def _shown(name: str) -> str:
    return name if name == ELEMENT else quoted(name)


@dataclass(frozen=True)
class InferredSchema:
    """The fields inferred from a schema.

    `also` lists alternative type classes by path. `later` lists fields that are null only in records written before the
    field was added. If the schema is not a record, `is_whole` is true and the only member is the whole value.
    """

    members: tuple[Member, ...]
    remarks: tuple[Remark, ...] = ()
    also: Mapping[Path, tuple[type[Type], ...]] = field(default_factory=dict[Path, "tuple[type[Type], ...]"])
    later: frozenset[Path] = frozenset()
    is_whole: bool = False

    @property
    def columns(self) -> tuple[Column, ...]:
        """The columns for a new spec, in field order."""
        names = column_names([(member.name,) for member in self.members]).values()
        return tuple(
            Column(name, member.type, member.nullable, None if name == member.name else FieldPath((member.name,)))
            for member, name in zip(self.members, names, strict=True)
        )

    def at(self, path: Path) -> Member | None:
        """Return the field at a path, or None. Any path inside a JSON field is valid."""
        first, *rest = (self.members[0].name,) if self.is_whole and len(path) == 1 else path
        result = next((member for member in self.members if member.name == first), None)
        for name in rest:
            match result and result.type:
                case Struct(members):
                    result = next((member for member in members if member.name == name), None)
                case Map(value):
                    result = Member(name, value)
                case Json():
                    result = Member(name, Json())
                case _:
                    return None
        return result

    def within(self, path: Path) -> list[Path]:
        """Return the paths of a record's fields, with omitted fields last. `()` is the top level."""
        item = self.at(path) if path else None
        members = self.members if not path else item.type.members if item and isinstance(item.type, Struct) else ()
        lost = [item.path for item in self.remarks if item.left_out and item.path[:-1] == path]
        return [*((*path, member.name) for member in members), *lost]

    def leaves_out(self, path: Path) -> bool:
        """Return whether the field or one of its parents exists but was omitted."""
        return any(item.left_out and item.path == path[: len(item.path)] for item in self.remarks)

    def fits(self, path: Path, kind: Type, inferred: Type) -> bool:
        """Return whether `kind` is an acceptable column type for the field at `path`."""
        return holds(kind, inferred) or isinstance(kind, self.also.get(path, ()))


class SchemaBuilder:
    """Collects remarks and alternative types while a schema is traversed."""

    def __init__(self) -> None:
        self._remarks: list[Remark] = []
        self._also: dict[Path, tuple[type[Type], ...]] = {}
        self._later: set[Path] = set()

    def later(self, path: Path) -> None:
        """Record that a field always has a value in this schema, but may be missing from earlier versions."""
        self._later.add(path)

    def remark(self, path: Path, description: str) -> None:
        self._remarks.append(Remark(path, description, False))

    def also(self, path: Path, *kinds: type[Type]) -> None:
        self._also[path] = kinds

    def members(self, path: Path, fields: Iterable[tuple[str, Callable[[Path], InferredType]]]) -> tuple[Member, ...]:
        """Infer a record's fields, omitting unsupported ones with a remark."""
        result: dict[str, Member] = {}
        for name, inferred in fields:
            at = (*path, name)
            try:
                if len(path) > DEEPEST:
                    raise UnsupportedType(
                        f"it is nested more than {DEEPEST} levels deep; declare an enclosing field as json"
                    )
                # A column can be renamed, but a member of a struct cannot.
                key = name.lower() if path else name
                if key in result:
                    raise UnsupportedType(f"its name collides with {quoted(result[key].name)}; {_INSTEAD}")
                kind, nullable = inferred(at)
            except UnsupportedType as reason:
                self._remarks.append(Remark(at, str(reason), True))
                continue
            result[key] = Member(name, kind, nullable)
        return tuple(result.values())

    def struct(self, path: Path, fields: Iterable[tuple[str, Callable[[Path], InferredType]]]) -> Struct:
        """Like `members`, but return a struct type. Raises UnsupportedType if no field remains."""
        members = self.members(path, fields)
        if not members:
            raise UnsupportedType("it has no supported fields")
        return Struct(members)

    def one_of(self, kinds: list[Type], description: str) -> Type:
        """Return the type that can hold all the others. Raises UnsupportedType if there is none."""
        for kind in kinds:
            if all(holds(kind, other) for other in kinds):
                return kind
        raise UnsupportedType(
            f"it is {description}, and no column type holds all of them; declare it as json to keep each value as sent"
        )

    def build(self, members: tuple[Member, ...], is_whole: bool = False) -> InferredSchema:
        return InferredSchema(members, tuple(self._remarks), self._also, frozenset(self._later), is_whole)


def column_name(name: str) -> str:
    """Convert any field name to a valid column name in snake case."""
    words = unicodedata.normalize("NFKD", re.sub(r"(?<=[a-z0-9])(?=[A-Z])", "_", name)).casefold()
    result = re.sub(r"[^a-z0-9]", "_", "".join(c for c in words if not unicodedata.combining(c))).lstrip("_")
    if not result[:1].isalpha() or result in _SYSTEM_COLUMNS:
        result = f"field_{result}".rstrip("_")
    return result[:_MAX_NAME]


def column_names(paths: Sequence[Path], taken: Iterable[str] = ()) -> dict[Path, str]:
    """Give each field a different column name. A field whose own name is valid has the first claim to it."""
    names, used = {path: column_name("_".join(path)) for path in paths}, {name.lower() for name in taken}
    for path in sorted(paths, key=lambda path: path != (names[path],)):
        stem, number = names[path], 1
        while names[path] in used:
            number += 1
            names[path] = f"{stem[: _MAX_NAME - len(str(number)) - 1]}_{number}"
        used.add(names[path])
    return names


def holds(kind: Type, inferred: Type) -> bool:
    """Return whether `kind` holds every value of the inferred type, or is a type to parse those values as."""
    match kind, inferred:
        case Json(), _:
            return True
        case Integer(bits), Integer(other):
            return bits >= other
        case Decimal(precision, scale), Integer(bits):
            return precision - scale >= _DIGITS[bits]
        case Decimal(precision, scale), Decimal(digits, other_scale):
            return scale >= other_scale and precision - scale >= digits - other_scale
        case Floating(bits), Floating(other) | Integer(other):
            return bits >= other if isinstance(inferred, Floating) else bits > other
        case Timestamp(), Timestamp():
            return True
        case Timestamp(unit, _), Integer():
            return unit is not None
        case ((Decimal() | Date() | Time() | Timestamp(None, _) | Uuid()), String()):
            return True
        case ((String() | Binary()), Uuid()):
            return True
        case (Array(inner), Array(item)) | (Map(inner), Map(item)):
            return holds(inner, item)
        case Map(inner), Struct(members):
            return all(holds(inner, member.type) for member in members)
        case Struct(members), Struct(others):
            known = {member.name: member for member in others}
            return all(
                (item := known.get(member.name)) is not None
                and holds(member.type, item.type)
                and (member.nullable or not item.nullable)
                for member in members
            )
        case _:
            return kind == inferred
