"""Column type inference from JSON Schema. Fields without a definite type become `json`."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping
from decimal import Decimal as Exact
from typing import Any, cast
from urllib.parse import unquote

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
    JSON,
    STRING,
    UUID,
    Array,
    Decimal,
    Floating,
    Integer,
    Map,
    Timestamp,
    Type,
)

_MAX_PRECISION, _MAX_SCALE = 38, 18
_ANYTHING: tuple[type[Type], ...] = cast("tuple[type[Type], ...]", (object,))
_MAX_REFERENCES = 50
"""Maximum length of a chain of references."""

Node = Mapping[str, Any]


def infer(text: str, references: Mapping[str, str]) -> InferredSchema:
    """Infer types from a schema and its named references. Raises UnsupportedType unless it describes objects."""
    try:
        root, *others = (json.loads(each, parse_float=Exact) for each in (text, *references.values()))
    except (ValueError, RecursionError):
        raise UnsupportedType("it is not valid JSON") from None
    return _Inferrer(root, dict(zip(references, others, strict=True))).infer()


class _Inferrer:
    def __init__(self, root: Any, known: Mapping[str, Any]):
        self._root, self._known, self._builder = root, known, SchemaBuilder()
        self._ancestors: list[int] = []
        """Identities of the enclosing objects, for detecting recursion."""

    def infer(self) -> InferredSchema:
        root, _ = self._resolve(self._root, self._root)
        if not isinstance(root.get("properties"), dict):
            raise UnsupportedType("it declares no properties")
        return self._builder.build(self._builder.members((), self._fields(root, self._root)))

    def _fields(self, node: Node, document: Any) -> Iterator[tuple[str, Callable[[Path], InferredType]]]:
        required = node.get("required")
        needed = cast("list[Any]", required) if isinstance(required, list) else []
        self._ancestors.append(id(node))
        for name, each in cast("dict[str, Any]", node["properties"]).items():
            yield name, lambda at, item=each, name=name: self._field(item, document, at, name in needed)
        self._ancestors.pop()

    def _field(self, node: Any, document: Any, path: Path, is_needed: bool) -> InferredType:
        kind, nullable = self._type(node, document, path)
        return kind, nullable or not is_needed

    def _type(self, node: Any, document: Any, path: Path) -> InferredType:
        node, document = self._resolve(node, document)
        for word in ("oneOf", "anyOf"):
            branches = node.get(word)
            if isinstance(branches, list) and "type" not in node:
                others = [each for each in cast("list[Any]", branches) if not _is_null(each)]
                if len(others) == 1:
                    return self._type(others[0], document, path)[0], True
                return self._unconstrained(path)
        declared = node.get("type")
        kinds = cast("list[Any]", declared) if isinstance(declared, list) else [declared]
        others = [kind for kind in kinds if kind != "null"]
        if kinds == ["null"]:
            raise UnsupportedType("it is always null")
        if len(others) != 1 or "allOf" in node or "not" in node or "if" in node:
            return self._unconstrained(path)
        return self._definite_type(str(others[0]), node, document, path), len(others) < len(kinds)

    def _unconstrained(self, path: Path) -> InferredType:
        """Return the type for an unconstrained, nullable field."""
        self._builder.also(path, *_ANYTHING)
        return JSON, True

    def _definite_type(self, kind: str, node: Node, document: Any, path: Path) -> Type:
        match kind:
            case "string":
                return self._string(node, path)
            case "boolean":
                return BOOLEAN
            case "integer":
                return BIGINT
            case "number":
                return self._number(node, path)
            case "array":
                return self._array(node, document, path)
            case "object":
                return self._object(node, document, path)
            case _:
                return self._unconstrained(path)[0]

    def _string(self, node: Node, path: Path) -> Type:
        if node.get("contentEncoding") == "base64":
            return BINARY
        match node.get("format"):
            case "date-time":
                self._builder.remark(
                    path,
                    "a timestamp drops the UTC offset, and strict rejects digits beyond microseconds; declare string "
                    "to keep the text",
                )
                return Timestamp(strict=True)
            case "date":
                return DATE
            case "uuid":
                return UUID
            case _:
                return STRING

    def _number(self, node: Node, path: Path) -> Type:
        """Derive a decimal's scale from `multipleOf`. Without it, only `json` preserves every digit."""
        step = node.get("multipleOf")
        if isinstance(step, int | Exact) and not isinstance(step, bool) and step > 0:
            scale = max(0, -int(Exact(step).normalize().as_tuple().exponent))
            if scale <= _MAX_SCALE:
                return Decimal(_MAX_PRECISION, scale)
        self._builder.also(path, Decimal, Floating, Integer)
        self._builder.remark(
            path, "it is a number of unlimited precision; declare decimal(p,s), or double if it is floating-point"
        )
        return JSON

    def _array(self, node: Node, document: Any, path: Path) -> Type:
        if not isinstance(node.get("items"), dict) or "prefixItems" in node:
            return self._unconstrained(path)[0]
        return Array(self._type(node["items"], document, (*path, ELEMENT))[0])

    def _object(self, node: Node, document: Any, path: Path) -> Type:
        if isinstance(node.get("properties"), dict) and node["properties"]:
            if id(node) in self._ancestors:
                raise UnsupportedType(RECURSIVE_TYPE)
            if isinstance(node.get("additionalProperties"), dict) or "patternProperties" in node:
                return self._unconstrained(path)[0]
            return self._builder.struct(path, self._fields(node, document))
        if isinstance(node.get("additionalProperties"), dict):
            return Map(self._type(node["additionalProperties"], document, (*path, ELEMENT))[0])
        return self._unconstrained(path)[0]

    def _resolve(self, node: Any, document: Any) -> tuple[Node, Any]:
        """Follow `$ref`. Returns the target and the document in which its own references are resolved."""
        for _ in range(_MAX_REFERENCES):
            if not isinstance(node, dict):
                return {}, document
            declared = cast("Node", node)
            if not isinstance(declared.get("$ref"), str):
                return declared, document
            name, _, pointer = declared["$ref"].partition("#")
            if name and name not in self._known:
                raise UnsupportedType(
                    f"it refers to {declared['$ref']!r}, which is not among its references in the registry"
                )
            document = self._known[name] if name else document
            node = _resolve_pointer(document, pointer)
        raise UnsupportedType("its references are circular")


def _is_null(node: Any) -> bool:
    return isinstance(node, dict) and cast("Node", node).get("type") == "null"


def _resolve_pointer(document: Any, pointer: str) -> Any:
    """Resolve a JSON pointer. Raises UnsupportedType if the target is missing."""
    for step in pointer.split("/")[1:]:
        name = unquote(step).replace("~1", "/").replace("~0", "~")
        if not isinstance(document, dict) or name not in document:
            raise UnsupportedType(f"it refers to #{pointer}, which does not exist")
        document = cast("Node", document)[name]
    return document
