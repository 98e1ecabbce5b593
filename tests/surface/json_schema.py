"""Facts about JSON documents, by field path, so that the names of the classes behind a schema do not matter."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from functools import reduce
from operator import getitem
from typing import Any

from .facts import Surface

Schema = dict[str, Any]

_CONSTRAINTS = {
    "minimum": "value >=",
    "exclusiveMinimum": "value >",
    "maximum": "value <=",
    "exclusiveMaximum": "value <",
    "minLength": "length >=",
    "maxLength": "length <=",
    "pattern": "pattern",
}


def output(item: str, schema: Schema) -> Surface:
    """Describe a document that users read. A field must not become optional or gain a type."""
    surface: Surface = defaultdict(set)
    for path, node in _nodes(item, schema, schema):
        surface[path].add(f"may be {node.get('format', node.get('type', 'anything'))}")
        surface[path].update(f"has value {value}" for value in node.get("enum", ()))
        for name in node.get("properties", {}).keys() - node.get("required", ()):
            surface[f"{path}.{name}"].add("may be absent")
    return dict(surface)


def request(item: str, schema: Schema, root: Schema) -> Surface:
    """Describe a value that users send. A field must not become required or lose a type."""
    surface: Surface = defaultdict(set)
    for path, node in _nodes(item, schema, root):
        facts = surface[path]
        facts.update(f"accepts {value}" for value in node.get("enum", [node.get("type", "anything")]))
        facts.update(f"requires {name}" for name in node.get("required", ()))
        facts.update(f"requires {relation} {node[key]}" for key, relation in _CONSTRAINTS.items() if key in node)
        if "default" in node:
            facts.add(f"defaults to {node['default']!r}")
    return dict(surface)


def _nodes(path: str, node: Schema, root: Schema, parents: tuple[str, ...] = ()) -> Iterator[tuple[str, Schema]]:
    """Yield each alternative of a schema and of its descendants. A recursive reference is followed once."""
    if reference := node.get("$ref"):
        if reference not in parents:
            yield from _nodes(path, reduce(getitem, reference.split("/")[1:], root), root, (*parents, reference))
    elif alternatives := node.get("anyOf") or node.get("oneOf"):
        for alternative in alternatives:
            yield from _nodes(path, alternative, root, parents)
    else:
        yield path, node
        children = {f".{name}": child for name, child in node.get("properties", {}).items()}
        children |= {f"[{index}]": child for index, child in enumerate(node.get("prefixItems", ()))}
        children |= {"[]": node.get("items"), ".*": node.get("additionalProperties")}
        for step, child in children.items():
            if isinstance(child, dict):
                yield from _nodes(path + step, child, root, parents)
