"""Refuses the values that a plan computes from metadata against the author's intent."""

from __future__ import annotations

from collections.abc import Collection

from ratchet.spark.plans import refusals
from ratchet.spark.plans.expressions import used_expressions
from ratchet.spark.plans.lineage import NUMBERED_POSITION, Lineage
from ratchet.spark.plans.tree import ATTRIBUTE, HIDDEN, Node, ids_in
from ratchet.spec.metadata import METADATA

_PER_RECORD = METADATA - {"_deleted"}
_COMPUTING = {"Project", "Window", "Filter", "Generate", "Aggregate", "Join"}


def check_positions(output: Node, named: Collection[str]) -> None:
    """Raise Refusal for a value from a position that is not `named`, a shared `_n`, or a whole row with metadata."""
    lineage, used = Lineage(), [*used_expressions(output)]
    for node in reversed([*output.walk()]):
        lineage.add(node)
    texts = (output.arguments, *(expression for node, expression in used if node.name != "Generate"))
    read = {number for text in texts for number in ids_in(text)}
    for node, expression in (each for each in used if each[0].name in _COMPUTING):
        aliases = [each for each in node.aliases if each.expression == expression]
        if aliases and all(lineage.of_id(each.id) == each.name for each in aliases):
            continue
        for name, number in ATTRIBUTE.findall(expression):
            if (origin := lineage.of_id(number)) in NUMBERED_POSITION and origin not in named:
                raise refusals.Refusal(refusals.unnamed_position(origin))
            # Groups, windows and joins use `_n` as part of the position.
            is_value = name == origin == "_n" and node.name in ("Project", "Filter")
            if is_value and any(_lacks_index(each, read) for each in [*node.walk()][1:]):
                raise refusals.Refusal(refusals.SHARED_NUMBER)
        if node.name in ("Project", "Filter") and (metadata := _metadata_of_whole_row(node, expression, lineage)):
            raise refusals.Refusal(refusals.whole_row(metadata))


def _metadata_of_whole_row(node: Node, expression: str, lineage: Lineage) -> list[str]:
    """If the expression reads every column of its input, as `*` does, return the metadata among them."""
    names = {number: name for name, number in ATTRIBUTE.findall(expression)}
    metadata = [name for number, name in names.items() if name == lineage.of_id(number) and name in _PER_RECORD]
    if not 0 < len(metadata) < len(names):
        return []
    hidden = {number for each in node.walk() for name, number in ATTRIBUTE.findall(each.arguments) if HIDDEN in name}
    return metadata if {*node.children[0].columns} - hidden <= names.keys() else []


def _lacks_index(node: Node, read: Collection[str]) -> bool:
    """Return whether a node multiplies the records, and the plan does not use an index of the new rows."""
    branches = sum(any(each.is_source for each in child.walk()) for child in node.children)
    if node.name != "Generate":
        return branches > {"Expand": 0, "Union": 1}.get(node.name, len(node.children))
    index = ids_in(node.arguments.rpartition("[")[2])[:1] if node.arguments.startswith("posexplode") else ()
    return branches > 0 and not any(each in read for each in index)
