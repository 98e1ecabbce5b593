"""The CHECK constraints of a Delta Lake table, evaluated by the library that enforces them."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from importlib.util import find_spec
from tempfile import TemporaryDirectory
from typing import ClassVar

import numpy as np
import pyarrow as pa

from ratchet.checks.constraints import Constraint, Constraints, Evaluate, EvaluationFailed
from ratchet.logs import get_logger
from ratchet.spec.columns import Column
from ratchet.spec.types import Array, Map, Struct

_PREFIX = "delta.constraints."
_VOLATILE = re.compile(r"now|today|current_\w+|curdate|localtimestamp|unix_timestamp|rand|randn|random|uuid")
"""Functions with which a replay could reach another verdict."""
_STRING = re.compile(r"'[^']*'")


class DeltaConstraints(Constraints, frozen=True):
    """The constraints of one table. Unlike PostgreSQL, Delta Lake rejects a row for which the expression is null."""

    name: ClassVar[str] = "delta_constraints"

    def engine(self) -> AbstractContextManager[Evaluate]:
        if find_spec("deltalake") is None:
            get_logger().warning("Delta Lake constraints are not checked, because this worker lacks the delta extra.")
            return nullcontext(lambda constraint, rows: ())
        return nullcontext(_evaluate)


def constraint_rules(properties: Mapping[str, str], fields: Sequence[Column], schema: pa.Schema) -> list[Constraints]:
    """Return the rule for the constraints that depend only on scalar columns of the sink, if any.

    `schema` is that of the table.
    """
    scalars = [c.name for c in fields if c.name in schema.names and not isinstance(c.type, Array | Map | Struct)]
    constraints: list[Constraint] = []
    for key, expression in sorted(properties.items()):
        if not key.startswith(_PREFIX):
            continue
        words = set(re.findall(r"\w+", _STRING.sub(" ", expression).casefold()))
        columns = {name: number for number, name in enumerate(scalars) if name.casefold() in words}
        constraint = Constraint(name=key.removeprefix(_PREFIX), expression=expression, columns=columns)
        is_volatile = any(map(_VOLATILE.fullmatch, words - {name.casefold() for name in columns}))
        if columns and not is_volatile and _can_evaluate(constraint, schema):
            constraints.append(constraint)
    return [DeltaConstraints(columns=tuple(scalars), constraints=tuple(constraints))] if constraints else []


def _can_evaluate(constraint: Constraint, schema: pa.Schema) -> bool:
    try:
        _evaluate(constraint, schema.empty_table().select(list(constraint.columns)))
    except EvaluationFailed:
        return False
    return True


def _evaluate(constraint: Constraint, rows: pa.Table) -> list[int]:
    from deltalake import DeltaTable, QueryBuilder, write_deltalake

    # The library queries only Delta tables.
    with TemporaryDirectory(prefix="ratchet-check-") as directory:
        columns = {name: rows[name] for name in rows.column_names} | {"_index": np.arange(rows.num_rows)}
        # Statistics of decimals are inexact, and would let the query skip the file.
        write_deltalake(directory, pa.table(columns), configuration={"delta.dataSkippingNumIndexedCols": "0"})
        engine = QueryBuilder().register("candidates", DeltaTable(directory))
        query = f"select _index from candidates where ({constraint.expression}) is not true"  # noqa: S608
        try:
            return pa.table(engine.execute(query).read_all())["_index"].to_pylist()
        except Exception:
            # The library's errors have no common class, and may quote a value.
            raise EvaluationFailed from None
