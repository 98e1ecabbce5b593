"""Column type inference from Avro schemas."""

from __future__ import annotations

from typing import Any, cast

from ratchet.formats.avro.branches import BRANCH
from ratchet.formats.avro.schema import WRITER_DEFAULT, Node, Schema, type_name
from ratchet.formats.registry.inference import (
    ELEMENT,
    RECURSIVE_TYPE,
    InferredSchema,
    InferredType,
    Path,
    SchemaBuilder,
    UnsupportedType,
)
from ratchet.spec.types import (
    BIGINT,
    BINARY,
    BOOLEAN,
    DATE,
    DOUBLE,
    FLOAT,
    INT,
    JSON,
    STRING,
    TIME,
    TIMESTAMP,
    UUID,
    WIDER,
    Array,
    Decimal,
    Map,
    Member,
    Struct,
    Type,
)

_PLAIN: dict[str, Type] = {
    "boolean": BOOLEAN,
    "int": INT,
    "long": BIGINT,
    "float": FLOAT,
    "double": DOUBLE,
    "string": STRING,
    "bytes": BINARY,
    "fixed": BINARY,
    "enum": STRING,
}
_LOGICAL: dict[tuple[str, str], Type] = {
    ("int", "date"): DATE,
    ("int", "time-millis"): TIME,
    ("long", "time-micros"): TIME,
    ("long", "timestamp-millis"): TIMESTAMP,
    ("long", "timestamp-micros"): TIMESTAMP,
    ("long", "local-timestamp-millis"): TIMESTAMP,
    ("long", "local-timestamp-micros"): TIMESTAMP,
    ("string", "uuid"): UUID,
    ("fixed", "uuid"): UUID,
}
_MAX_PRECISION = 38


def infer(schema: Schema) -> InferredSchema:
    """Infer types from the result of `parse_unmodified`. Raises UnsupportedType if no column type fits."""
    return _Inferrer(schema).infer()


class _Inferrer:
    def __init__(self, schema: Schema):
        self._schema, self._builder = schema, SchemaBuilder()
        self._ancestors: list[str] = []
        """Names of the enclosing records, for detecting recursion."""

    def infer(self) -> InferredSchema:
        if self._schema.is_record:
            return self._builder.build(
                self._builder.members((), self._fields(cast("dict[str, Any]", self._schema.root)))
            )
        kind, nullable = self._type(self._schema.root, ("value",))
        return self._builder.build((Member("value", kind, nullable),), is_whole=True)

    def _fields(self, record: dict[str, Any]) -> Any:
        self._ancestors.append(record["name"])
        for each in record["fields"]:
            yield each["name"], lambda at, item=each: self._field(item, at)
        self._ancestors.pop()

    def _field(self, declared: dict[str, Any], path: Path) -> InferredType:
        kind, nullable = self._type(declared["type"], path)
        # A field with a default may have been added later, in which case it is null in older records.
        if nullable or WRITER_DEFAULT not in declared:
            return kind, nullable
        self._builder.later(path)
        return kind, True

    def _type(self, node: Node, path: Path) -> InferredType:
        if isinstance(node, str):
            node = self._schema.named.get(node, node)
        if isinstance(node, list):
            return self._union(node, path)
        declared: dict[str, Any] = {"type": node} if isinstance(node, str) else node
        kind = declared["type"]
        if isinstance(kind, dict | list) or kind in self._schema.named:
            return self._type(cast("Node", kind), path)
        match kind:
            case "null":
                raise UnsupportedType("it is always null")
            case "record" | "error":
                if declared["name"] in self._ancestors:
                    raise UnsupportedType(RECURSIVE_TYPE)
                return self._builder.struct(path, self._fields(declared)), False
            case "array":
                return Array(self._type(declared["items"], (*path, ELEMENT))[0]), False
            case "map":
                return Map(self._type(declared["values"], (*path, ELEMENT))[0]), False
            case _:
                return self._scalar(kind, declared, path), False

    def _scalar(self, kind: str, declared: dict[str, Any], path: Path) -> Type:
        logical = declared.get("logicalType")
        if logical == "decimal" and kind in ("bytes", "fixed"):
            precision, scale = declared.get("precision", 0), declared.get("scale", 0)
            if not 0 <= scale <= precision <= _MAX_PRECISION or not precision:
                raise UnsupportedType(
                    f"decimal({precision},{scale}) is not supported; a column holds up to {_MAX_PRECISION} digits"
                )
            return Decimal(precision, scale)
        known = _LOGICAL.get((kind, str(logical)))
        if str(logical).startswith("local-timestamp") and known:
            self._builder.remark(path, "it has no time zone and is read as UTC, unless the format sets timezone")
        elif str(logical).endswith("timestamp-nanos"):
            self._builder.remark(
                path, "it holds nanoseconds since 1970; timestamp(nanos) would truncate them to microseconds"
            )
        elif logical is not None and known is None:
            self._builder.remark(path, f"unknown logical type {logical}; it is read as the underlying {kind}")
        return known or _PLAIN[kind]

    def _union(self, branches: list[Any], path: Path) -> InferredType:
        others = [branch for branch in branches if type_name(branch) != "null"]
        if not others:
            raise UnsupportedType("it is always null")
        description = "a union of " + " and ".join(map(type_name, others))
        if len(others) > 1 and all(map(self._is_record, others)):
            self._builder.remark(path, f"it is {description}; {BRANCH} has the name of each value's record")
            return self._merged(others, path), len(others) < len(branches)
        kinds = [self._type(branch, path)[0] for branch in others]
        return self._builder.one_of(kinds, description), len(others) < len(branches)

    def _is_record(self, node: Node) -> bool:
        declared = self._resolved(node)
        return isinstance(declared, dict) and declared["type"] in ("record", "error")

    def _resolved(self, node: Node) -> Node:
        return self._schema.named.get(type_name(node), node)

    def _merged(self, branches: list[Any], path: Path) -> Struct:
        """Return a struct with the name of the branch and the fields of all branches, which are records."""
        fields: dict[str, list[Member]] = {BRANCH: [Member(BRANCH, STRING, nullable=False)] * len(branches)}
        for record in (cast("dict[str, Any]", self._resolved(branch)) for branch in branches):
            if record["name"] in self._ancestors:
                raise UnsupportedType(RECURSIVE_TYPE)
            for member in self._builder.members(path, self._fields(record)):
                fields.setdefault(member.name, []).append(member)

        def common(members: list[Member]) -> InferredType:
            kinds = [member.type for member in members]
            fitting = (a for a in kinds if all(a == b or a in WIDER.get(b, ()) for b in kinds))
            return next(fitting, JSON), len(members) < len(branches) or any(member.nullable for member in members)

        return self._builder.struct(path, ((name, lambda _, each=each: common(each)) for name, each in fields.items()))
