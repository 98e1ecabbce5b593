"""Names a plan's columns by what they compute, so that they can be compared between the sides of a join."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator

from ratchet.spark.plans.tree import ATTRIBUTE, HIDDEN, Node

POSITION = frozenset({"_partition", "_offset"})
NUMBERED_POSITION = POSITION | {"_n"}
_OPERAND = r"(?:cast\()?\w+#(\d+)L?(?: as \w+\))?"
_EQUALITY = re.compile(rf"{_OPERAND} (?:=|<=>) {_OPERAND}")
_ITEM = re.compile(r"(?:^|(?<=[\[(])|(?<=, ))\w+#(\d+)L?(?=,|\]|$)")
_EITHER = re.compile(r"coalesce\(([^,()]+), \1\)")
_FILLED = re.compile(r"^coalesce\((_partition|_offset|_n|_deleted), .*\)$")
"""`fillna` also applies to these columns, which have no nulls."""


class Lineage:
    """A source column's origin is its name, and a computed column's is a digest of its expression."""

    def __init__(self) -> None:
        self._origins: dict[str, str] = {}
        self.added: set[str] = set()
        """The ids of the position's columns where ratchet has added them, as it does to a view."""

    def add(self, node: Node) -> None:
        """Record the columns that a node computes. Its inputs must have been added."""
        if node.is_source:
            self.add_records(node)
            return
        for name, number in ATTRIBUTE.findall(node.arguments):
            self._origins.setdefault(number, f"?{name}")
        for alias in node.aliases:
            origin = _FILLED.sub(r"\1", _EITHER.sub(r"\1", self.of(alias.expression)))
            if alias.name in NUMBERED_POSITION and alias.expression.startswith(HIDDEN):
                origin = alias.name
                self.added.add(alias.id)
            elif (copied := ATTRIBUTE.fullmatch(alias.expression)) and copied[2] in self.added:
                self.added.add(alias.id)
            is_name = re.fullmatch(r"\??\w+", origin) and not alias.name.startswith(HIDDEN)
            self._origins[alias.id] = origin if is_name else f"?{abs(hash((origin, alias.name.startswith(HIDDEN))))}"

    def add_records(self, node: Node) -> None:
        self._origins |= {number: name for name, number in ATTRIBUTE.findall(node.arguments)}

    def add_by_name(self, node: Node, inputs: Node) -> None:
        """Give the new columns of a function or a common table expression the origins of their namesakes."""
        known = dict(each for below in [*inputs.walk()][::-1] for each in ATTRIBUTE.findall(below.arguments))
        for name, number in ATTRIBUTE.findall(node.arguments):
            if name in known and self._origins.get(number) == f"?{name}":
                self._origins[number] = self.of_id(known[name])
                self.added |= {number} if known[name] in self.added else set()

    def of(self, expression: str) -> str:
        """Replace each column with its origin. Those from outside the records have a question mark."""
        return ATTRIBUTE.sub(lambda match: self.of_id(match[2]), expression)

    def of_id(self, number: str) -> str:
        return self._origins.get(number, f"?{number}")

    def has_position(self, ids: Iterable[str]) -> bool:
        return {*map(self.of_id, ids)} >= POSITION


def items(keys: str) -> list[str]:
    """Return the ids of the plain columns in a list of keys."""
    return _ITEM.findall(keys)


def equalities(condition: str) -> Iterator[tuple[str, str]]:
    """Yield the pairs of column ids that a condition requires to be equal, in both orders."""
    if not (condition.startswith("(") and condition.endswith(")")):
        return
    inner, depth = condition[1:-1], 0
    if match := _EQUALITY.fullmatch(inner):
        yield from ((match[1], match[2]), (match[2], match[1]))
    for token in re.finditer(r"[()]| AND ", inner):
        depth += {"(": 1, ")": -1}.get(token[0], 0)
        if token[0] == " AND " and not depth:
            yield from equalities(inner[: token.start()])
            yield from equalities(inner[token.end() :])
            return
