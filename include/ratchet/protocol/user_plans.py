"""Applies the rules of `sinks.planning` to the SQL of gates and committers, by inspecting its plan.

A statement keeps PostgreSQL's plan unless that repeats a scan for each row of a transaction. Turning off nested loops
for all statements would replace a few index lookups with the scan of a large table.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from typing import Any

import psycopg
from sqlalchemy import Connection
from sqlalchemy.exc import OperationalError

from ratchet.ledger.connection import driver_of
from ratchet.logs import get_logger
from ratchet.sinks.planning import disabled_plans, make_room

_MANY_ROWS = 200
"""Scanning fewer rows repeatedly is harmless."""
WARNING_ROWS = 10_000
_PAIR_COST = 0.01
"""PostgreSQL's default `cpu_tuple_cost`."""
_BY_TXID = re.compile(r"txid (=|>=?) ")
_QUALIFIER = re.compile(r'("[^"]+"|\w+)\.(?=[^\W\d]|")')

Node = dict[str, Any]
Statement = tuple[str, Any]
"""SQL and its psycopg parameters."""


@dataclass(frozen=True)
class Choice:
    """Which of several equivalent statements to run, and how."""

    index: int = 0
    disabled: str | None = None

    def applied(self, conn: Connection) -> AbstractContextManager[None]:
        """Return the block in which to run the statement."""
        return disabled_plans(conn, self.disabled) if self.disabled else nullcontext()


def choose(conn: Connection, label: str, rows: int, *statements: Statement) -> Choice:
    """Choose the first plan with the fewest repeated scans, and warn if one remains in a large transaction.

    Args:
        conn: The connection that will run the statement.
        label: The gate or committer, for the warning.
        rows: The transaction's greatest number of rows in a sink.
        statements: The user's statement, followed by any equivalent ones.
    """
    best, original = Choice(), _explain(conn, statements[0])
    if original is None or not (fewest := _repeated_scans(original)):
        return best
    make_room(conn)
    # An alternative may scan a table that the original searches, but only if that is cheaper than comparing all pairs.
    budget = _scan_cost(original) + rows * (_PAIR_COST * rows + sum(map(_scan_cost, fewest)))
    # Without materialization, a repeated scan looks as expensive as it is, and index lookups remain possible.
    alternatives = [Choice(index, "material") for index in range(1, len(statements))]
    alternatives += [Choice(index, "nestloop") for index in range(len(statements))]
    for choice in alternatives:
        with choice.applied(conn):
            plan = _explain(conn, statements[choice.index])
        if plan and _scan_cost(plan) <= budget and len(scans := _repeated_scans(plan)) < len(fewest):
            best, fewest = choice, scans
        if not fewest:
            return best
    if rows >= WARNING_ROWS:
        get_logger().warning(
            f"The SQL of {label} may be slow, because it repeats a scan for each of up to {rows:,} rows. "
            "Replace correlated subqueries with joins on equal columns."
        )
    return best


def _explain(conn: Connection, statement: Statement) -> Node | None:
    """Return the plan, or None for an invalid statement, whose execution will report the error."""
    driver, (text, parameters) = driver_of(conn), statement
    try:
        with conn.begin_nested(), driver.cursor() as cursor:
            # Binary results need the extended protocol, in which PostgreSQL rejects a second statement.
            cursor.execute(
                f"explain (verbose, format json) {text}".encode(driver.info.encoding), parameters, binary=True
            )
            # A utility statement, or one that a rule rewrites to nothing, has no plan.
            return next((each["Plan"] for each in cursor.fetchall()[0][0] if "Plan" in each), None)
    except psycopg.OperationalError as error:
        raise OperationalError("explain", None, error, connection_invalidated=driver.closed) from None
    except psycopg.Error:
        return None


def _nodes(plan: Node) -> Iterator[Node]:
    yield plan
    for child in plan.get("Plans", ()):
        yield from _nodes(child)


def _repeated_scans(plan: Node) -> list[Node]:
    """Return the parts of a plan that may scan many rows for each row of a transaction."""
    hashed = re.findall(r"hashed (SubPlan \w+)", json.dumps(plan))
    repeated: list[Node] = []
    for node in _nodes(plan):
        if node.get("Parent Relationship") == "SubPlan":
            if node["Subplan Name"] not in hashed and _reads_transaction(node):
                repeated.append(node)
        if node["Node Type"] == "Nested Loop" and " = " in node.get("Join Filter", ""):
            sides = {child["Parent Relationship"]: child for child in node["Plans"]}
            outer, inner = sides["Outer"], sides["Inner"]
            if _reads_transaction(outer) and (_reads_transaction(inner) or inner["Plan Rows"] >= _MANY_ROWS):
                repeated.append(inner)
    return [node for node in repeated if not _is_lookup(node)]


def _reads_transaction(plan: Node) -> bool:
    return any(
        node["Node Type"] == "CTE Scan" or _BY_TXID.search(node.get("Filter", "") + node.get("Index Cond", ""))
        for node in _nodes(plan)
    )


def _is_lookup(plan: Node) -> bool:
    """Return whether a plan starts with an index search for a value from outside."""
    if len(set(_QUALIFIER.findall(plan.get("Index Cond", "")))) > 1:
        return True
    inputs = (each for each in plan.get("Plans", ()) if each["Parent Relationship"] not in ("Inner", "SubPlan"))
    return any(map(_is_lookup, inputs))


def _scan_cost(plan: Node) -> float:
    """Sum the costs of the leaves. Before PostgreSQL 18, other nodes include a penalty for disabled methods."""
    return sum(node["Total Cost"] for node in _nodes(plan) if "Plans" not in node)
