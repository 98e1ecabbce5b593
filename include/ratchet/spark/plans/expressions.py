"""Finds the expressions of a plan that affect its result, and refuses those that differ between attempts."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator

from ratchet.spark.plans import refusals
from ratchet.spark.plans.tree import HIDDEN, Node, ids_in
from ratchet.spec import clock, functions

_CALL = re.compile(r"\b(\w+)\((?=[-\d)]|None|\w+[#(])(?![^()]*\)#)")
"""A plan prints strings without quotes, so the arguments must be plausible. A UDF is followed by its id."""
_NOW = re.compile(rf"\b(?:cast|to_date|to_timestamp)\((?:{'|'.join(functions.NOW)})(?:,| as (?:date|timestamp))")
_PLACEMENT = {"Sort", "RepartitionByExpression", "RebalancePartitions", "CollectMetrics", "ResolvedHint"}
_PER_FILE = {name for name in functions.PLACES if name.startswith("input_file")}
"""These are meaningful only on reference data, where they are repeatable."""


def check_functions(output: Node) -> None:
    """Raise Refusal if the result depends on the clock, on chance or on the session."""
    # A random join key spreads a skewed join. The probe tells whether it changes the result.
    rules = (
        ({*clock.CLOCKS, *functions.TIMES_OF_DAY, *functions.SESSIONS} - {"unix_timestamp"}, ()),
        ((functions.CHANCE | functions.PLACES) - _PER_FILE, ("Join", "Generate")),
    )
    for names, ignored in rules:
        for _, expression in used_expressions(output, ignored):
            calls = ["now"] if _NOW.search(expression) else map(str.lower, _CALL.findall(expression))
            if name := next((each for each in calls if each in names), None):
                raise refusals.Refusal(refusals.call(name))


def used_expressions(output: Node, ignored_if_unselected: Collection[str] = ()) -> Iterator[tuple[Node, str]]:
    """Yield the expressions, with their nodes, that compute the output's columns or decide which rows it has."""
    needed = set(ids_in(output.arguments))
    for node in output.walk():
        if node.is_source or node.is_carrier or node.name in _PLACEMENT:
            continue
        if node.name in ("Project", "Window"):
            used = [each.expression for each in node.aliases if each.id in needed and not each.name.startswith(HIDDEN)]
        elif node.name == "Union":
            used = []
            needed |= _by_position(node, needed)
        elif node.name in ignored_if_unselected and (node.name == "Join" or not needed & {*ids_in(node.arguments)}):
            used = []
        else:
            used = [node.arguments]
        needed.update(column for query in node.subqueries if used for column in query.columns)
        for expression in used:
            needed.update(ids_in(expression))
            yield node, expression


def _by_position(union: Node, needed: set[str]) -> set[str]:
    """Return the columns of a union's other inputs that correspond to needed columns of its first."""
    first, *others = (child.columns for child in union.children)
    result = set[str]()
    for child, columns in zip(union.children[1:], others, strict=True):
        if first and len(first) == len(columns):
            result |= {column for name, column in zip(first, columns, strict=True) if name in needed}
        else:
            result |= {number for node in child.walk() for number in ids_in(node.arguments)}
    return result
