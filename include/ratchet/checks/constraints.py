"""The base of rules that let a SQL engine evaluate the CHECK constraints of a user's table."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager
from functools import partial
from typing import ClassVar

import numpy as np
import pyarrow as pa
from pydantic import BaseModel

from ratchet.checks.rule import Rule, Violation
from ratchet.sinks.types import DELETED
from ratchet.spec.columns import Column


class Constraint(BaseModel, frozen=True, extra="forbid"):
    """One CHECK constraint."""

    name: str
    expression: str
    columns: dict[str, int]
    """The columns as the expression names them, each with its index in the rule's `columns`."""


class EvaluationFailed(Exception):
    """A value made the expression fail, as in a division by zero."""


Evaluate = Callable[[Constraint, pa.Table], Iterable[int]]
"""Returns the indexes of the rows that violate a constraint, given its columns. May raise EvaluationFailed."""


class Constraints(Rule, frozen=True):
    """Rows other than deletions satisfy the constraints."""

    checks_aggregates: ClassVar[bool] = False
    columns: tuple[str, ...]
    """The sink's columns that the constraints read. Unlike the expressions, they follow a rename."""
    constraints: tuple[Constraint, ...]

    @abstractmethod
    def engine(self) -> AbstractContextManager[Evaluate]:
        """Open the engine that evaluates the expressions."""

    def violations(self, rows: pa.Table, columns: Sequence[Column]) -> Iterator[Violation]:
        present = {column.name for column in columns}
        constraints = [c for c in self.constraints if all(self.columns[at] in present for at in c.columns.values())]
        indexes = np.arange(rows.num_rows)
        if DELETED.name in rows.column_names:
            indexes = indexes[~rows[DELETED.name].to_numpy()]
        if not constraints or not len(indexes):
            return
        with self.engine() as evaluate:
            for constraint in constraints:
                values = pa.table({name: rows[self.columns[at]] for name, at in constraint.columns.items()})
                for index in _failing(partial(evaluate, constraint), values.take(indexes)):
                    yield int(indexes[index]), f"it violates check constraint {constraint.name!r}"


def _failing(evaluate: Callable[[pa.Table], Iterable[int]], rows: pa.Table) -> list[int]:
    """Return the rows that violate the constraint, bisecting for those that make its expression fail."""
    try:
        return list(evaluate(rows))
    except EvaluationFailed:
        half = rows.num_rows // 2
        if not half:
            return [0]
    return _failing(evaluate, rows[:half]) + [half + index for index in _failing(evaluate, rows[half:])]
