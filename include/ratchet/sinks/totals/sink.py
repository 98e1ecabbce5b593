"""The tables of totals, and the query that defines their rows."""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache
from typing import Any

import sqlalchemy as sa
from sqlalchemy import ColumnElement, Connection, FromClause, Select, Table, func, select

from ratchet.ledger.work import counted
from ratchet.sinks import delta
from ratchet.sinks.accumulate import Accumulate
from ratchet.sinks.keyed import Keyed
from ratchet.sinks.port import Check
from ratchet.sinks.types import ALL, TXID, WRITER
from ratchet.spec.columns import Column
from ratchet.spec.types import BIGINT

Query = Select[*tuple[Any, ...]]
ROWS = "_rows"
"""The number of the parent's rows in a group. A group without rows is deleted, unless the totals have no key."""
DEFINITION = "of"
"""The merge rule that describes the query. It is null once a migration has retired the totals."""


def value_count(column: str) -> str:
    """Name the count of a column's values. A sum without values is null."""
    return f"_{column}_n"


class Totals(Accumulate, frozen=True):
    """An Accumulate that is bound to its parent sink.

    It has no votes or deltas, because replaying one transaction changes what later ones have contributed. Its delta
    table holds only the keys that each commit has changed, for destinations.
    """

    parent: Keyed

    @property
    def state(self) -> tuple[Column, ...]:
        counts = [ROWS, *(value_count(column.name) for column in self.columns_of("sum"))]
        return (*self.written, *(Column(name, BIGINT) for name in counts))

    @property
    def value_names(self) -> list[str]:
        """The sums and counts, including the hidden ones."""
        return [column.name for column in self.state if column.name not in self.key_names]

    @property
    def sent(self) -> tuple[Column, ...]:
        return (TXID,) if self.key else (ALL, TXID)

    @property
    def stored(self) -> tuple[Column, ...]:
        return (TXID, WRITER, *self.key_columns)

    def index(self, table: Table) -> None:
        sa.Index(f"{table.name}_txid", table.c._txid)

    def stored_as(self, new: str, old: str) -> dict[str, str]:
        counts = {value_count(new): value_count(old)} if value_count(new) in self.value_names else {}
        return super().stored_as(new, old) | counts

    @property
    def meaning(self) -> dict[str, object]:
        columns = {part: sorted(map(str, self.columns_of(part))) for part in ("key", "sum")}
        definition = {"sink": self.parent.name, "count": self.count, **columns}
        return {**super().meaning, "kind": "accumulate with of", DEFINITION: definition}

    @property
    def described(self) -> str:
        return f"of `{self.parent.shown}`, {super().described}"

    def aggregate(self, rows: FromClause, *, negate: bool = False) -> Query:
        """Select the keys and then the `value_names` of the groups in some of the parent's rows."""
        values: dict[str | None, ColumnElement[Any]] = {ROWS: func.count(), self.count: func.count()}
        for name in (column.name for column in self.columns_of("sum")):
            values |= {f"{name}_sum": func.sum(rows.c[name]), value_count(name): func.count(rows.c[name])}
        # A difference can exceed the column's type even if the resulting total does not.
        signed = [sa.cast(-values[n] if negate else values[n], sa.Numeric).label(n) for n in self.value_names]
        if not self.key:
            return select(sa.true().label(ALL.name), *signed).select_from(rows)
        keys = [rows.c[name] for name in self.key_names]
        return select(*keys, *signed).group_by(*keys)

    def corrections(self, rows: FromClause | None = None) -> FromClause:
        """Return the right row for each group whose row is wrong or missing, and zeros for each surplus group.

        `rows` takes the place of the parent's table.
        """
        expected, keys = self.aggregate(self.parent.target if rows is None else rows).cte("_expected"), self.key_names
        wrong = select(expected).except_(select(*self.target.c[*keys, *self.value_names]))
        surplus = select(*self.target.c[*keys]).except_(select(*expected.c[*keys])).subquery("_surplus")
        zeros = (sa.literal(0).label(name) for name in self.value_names)
        return sa.union_all(wrong, select(surplus, *zeros)).cte("_corrections")

    def lacks_its_row(self, conn: Connection) -> bool:
        """Whether totals without a key are empty, as before the first commit or after an earlier release's deletion."""
        return not self.key and not conn.scalar(select(select(self.target).exists()))

    def verify_state(self, conn: Connection, since: int, head: int) -> Check:
        # Totals without a key get their row with the first commit.
        groups = self.corrections() if head else self.target
        wrong = conn.execute(select(func.count()).select_from(groups)).scalar_one()
        fault = (
            f"{counted(wrong, 'group differs', 'groups differ')} from the rows of {self.parent.name}. To recompute the "
            f"totals, run `ratchet migrate` without {self.name} in the spec, and again with it"
        )
        return Check(f"{self.name}: totals", 1, (fault,) if wrong else ())

    def made_by(self, pipeline: str, key: Mapping[str, str], head: int) -> Query:
        rows = select(self.parent.target, sa.true().label(ALL.name)).subquery("_parent")
        return select(*rows.c["_txid", "_partition", "_offset"]).where(*delta.having(self, key)).distinct()

    def merge(self, conn: Connection, after: int, until: int) -> int:
        return conn.execute(sa.delete(self.delta).where(self.delta.c._txid.between(1, until))).rowcount


@cache
def bind(declaration: Accumulate, parent: Keyed) -> Totals:
    """Return the working sink for a validated declaration."""
    return Totals.model_construct(**dict(declaration), parent=parent)
