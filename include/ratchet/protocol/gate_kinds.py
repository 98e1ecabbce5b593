"""The kinds of gates that a spec may name; each says yes or no to what is prepared, with its numbers."""

from __future__ import annotations

import re
import statistics
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Annotated, Literal, cast

from pydantic import Field
from sqlalchemy import CTE, Boolean, Connection, literal, literal_column, select
from sqlalchemy.exc import DBAPIError, OperationalError

from ratchet.ledger.schema import transactions
from ratchet.ledger.states import State
from ratchet.ledger.work import counted
from ratchet.sinks import delta
from ratchet.sinks.change_table import ChangeTable
from ratchet.sinks.planning import Query, with_estimate
from ratchet.sinks.port import Rows, Sink
from ratchet.spec.parts import DeclaredGate, DeclaredSink
from ratchet.spec.pipeline import DEAD_LETTERS
from ratchet.values.withheld import postgres_said

_MAY_JOIN = re.compile(r"\bfrom\b.*(,|\b(from|join)\b)", re.IGNORECASE | re.DOTALL)
Answer = dict[str, object]
"""`{"yes": bool, "why": a line, and the numbers}`."""


@dataclass(frozen=True)
class Prepared:
    """What a gate is asked about: a prepared epoch, and which rows its votes name.

    Of a release or a dated replay, `records` are the transaction's, and `before` counts its rows that stay, by sink.
    """

    pipeline: str
    txid: int
    records: int
    written: Mapping[str, tuple[Sink, Rows]]
    """{sink: (itself, the rows for it)}, the dead letters among them."""
    private: bool = False
    """Whether an answer must not show values."""
    before: Mapping[str, int] = field(default_factory=dict[str, int])
    erased: int = 0
    """The number of records that were erased from the transaction. They must not make a ratio worse."""
    skipping: frozenset[str] = frozenset()
    """The sinks whose starting offsets exclude some of the records, so that they may have few rows or none."""

    @property
    def tables(self) -> dict[str, tuple[Sink, Rows]]:
        """The sinks that a Condition can read, by their names in its SQL."""
        flat = {name: name.replace(".", "_") for name, (sink, _) in self.written.items() if not sink.is_direct}
        uses = Counter(flat.values())
        return {alias if uses[alias] == 1 else name: self.written[name] for name, alias in flat.items()}

    def rows(self, sink: str) -> int:
        """How many rows the transaction has in one sink with those that the votes name."""
        return self.before.get(sink, 0) + self.written[sink][1].count


def _computed_later(sink: DeclaredSink) -> str:
    return (
        f"sink {sink.name!r}, which is computed after the gates. Check {sink.derived_from!r} instead, or query the "
        "totals in a Committer"
    )


class Gate(DeclaredGate, ABC, frozen=True):
    """A check on what is prepared; it may read whatever the snapshot shows, and writes nothing."""

    @abstractmethod
    def ask(self, conn: Connection, of: Prepared) -> Answer:
        """Whether the epoch may be committed, and why."""


class MaxDeadLetters(Gate, frozen=True):
    """A gate that limits the dead letters among the records that were read."""

    kind: Literal["max_dead_letters"] = "max_dead_letters"
    ratio: float = Field(kw_only=False, ge=0, le=1)
    """The greatest ratio of dead letters to records."""

    @property
    def title(self) -> str:
        return f"at most {self.ratio:.4g} of the records are dead letters"

    def ask(self, conn: Connection, of: Prepared) -> Answer:
        dead, records = of.rows(DEAD_LETTERS), of.records + of.erased
        ratio = dead / records if records else 0.0
        are = "is a dead letter" if dead == 1 else "are dead letters"
        why = f"{dead:,} of {counted(records, 'record')} {are}, {ratio:.4g}; the limit is {self.ratio:.4g}"
        return {"yes": ratio <= self.ratio, "why": why, "dead_letters": dead, "records": records, "ratio": ratio}


class MaxChange(Gate, frozen=True):
    """A gate that limits how far the rows per record of one sink move from the median of committed transactions.

    The first transaction passes.
    """

    kind: Literal["max_change"] = "max_change"
    sink: str = Field(kw_only=False)
    """The name of the sink."""
    factor: float = Field(kw_only=False, gt=1, allow_inf_nan=False)
    """By which factor it may change at most, up or down."""
    over: Annotated[int, Field(ge=1, le=1000)] = 10
    """How many transactions the median is of, the last ones."""

    @property
    def title(self) -> str:
        return f"rows of {self.sink} change by {self.factor:.4g} at most"

    def misfit(self, sinks: Sequence[DeclaredSink]) -> str | None:
        for sink in sinks:
            if sink.name == self.sink and sink.derived_from:
                return f"MaxChange names {_computed_later(sink)}"
        if self.sink in {sink.name for sink in sinks}:
            return None
        return f"MaxChange names {self.sink!r}, which is not a sink of this pipeline"

    def ask(self, conn: Connection, of: Prepared) -> Answer:
        rows = of.rows(self.sink)
        now = rows / of.records if of.records else 0.0
        before = self._rows_per_record(conn, of)
        numbers = {"rows": rows, "records": of.records, "rows_per_record": now}
        if not before or not of.records:
            return {"yes": True, "why": "there is nothing to compare with", **numbers}
        usual = statistics.median(before)
        least = 0 if self.sink in of.skipping else usual / self.factor
        greatest = usual * self.factor
        why = (
            f"{self.sink} has {counted(rows, 'row')} from {counted(of.records, 'record')}, {now:.4g} per record; the "
            f"median of the last {counted(len(before), 'transaction')} is {usual:.4g}, so the allowed range is "
            f"{least:.4g} to {greatest:.4g}"
        )
        adjusted = (rows + usual * of.erased) / (of.records + of.erased)
        return {
            "yes": least <= adjusted <= greatest,
            "why": why,
            "median": usual,
            "transactions": len(before),
            **numbers,
        }

    def _rows_per_record(self, conn: Connection, of: Prepared) -> list[float]:
        c = transactions.c
        found = conn.execute(
            select(c.applied, c.records)
            .where(c.pipeline == of.pipeline, c.txid != of.txid, c.revision == 0, c.state == State.COMMITTED)
            .where(c.records > 0)
            .order_by(c.txid.desc())
            .limit(self.over)
        )
        return [row.applied[self.sink]["rows"] / row.records for row in found if self.sink in (row.applied or {})]


class Condition(Gate, frozen=True):
    """A gate that is an SQL expression over the prepared rows, which must be true.

    A sink's prepared rows are a table with the sink's name (`schema_table` for `schema.table`), and so are
    `dead_letters`; every other table is what it is in the database. Nothing can be written. If two sinks would get
    the same name, write `"schema.table"` in double quotes.
    """

    kind: Literal["condition"] = "condition"
    name: str = Field(kw_only=False, min_length=1, max_length=100)
    """What the gate demands, in a few words."""
    sql: str = Field(kw_only=False, min_length=1)
    """The expression, as `"not exists (select from orders where amount < 0)"`."""

    @property
    def title(self) -> str:
        return self.name

    def misfit(self, sinks: Sequence[DeclaredSink]) -> str | None:
        for sink in (each for each in sinks if each.is_direct or each.derived_from):
            name = sink.name
            table = re.escape(name.replace(".", "_"))
            if re.search(rf"""(\bfrom|\bjoin|\btable)[\s(]*"?{table}\b(?!"?\.)""", self.sql, re.IGNORECASE):
                if sink.derived_from:
                    return f"Condition {self.name!r} reads {_computed_later(sink)}"
                return (
                    f"Condition {self.name!r} reads sink {name!r}, whose rows are not in PostgreSQL. Add an Accumulate "
                    "with the totals that it needs, and read that"
                )
        return None

    def ask(self, conn: Connection, of: Prepared) -> Answer:
        # Reading a spec must not load the database driver.
        from ratchet.protocol import user_plans

        words = re.findall(r"\w+", self.sql.lower())
        for name, (sink, rows) in of.tables.items():
            if isinstance(sink, ChangeTable) and (columns := sink.marked_columns(conn, rows, words)):
                why = (
                    f"it reads column {columns[0].name} of {name}, whose unchanged large value an update lacks. Remove "
                    "that column from the condition until the source sends whole rows, as with REPLICA IDENTITY FULL"
                )
                return {"yes": False, "why": why}
        try:
            # The expression is the spec's, which is code.
            with conn.begin_nested():
                queries, plan = [self._query(of)], user_plans.Choice()
                rows = max(rows.count for _, rows in of.tables.values())
                if rows > 1 and _MAY_JOIN.search(self.sql):
                    queries.append(self._query(of, with_counts=True))
                    statements = ((str(each), each.params) for each in (query.compile(conn) for query in queries))
                    plan = user_plans.choose(conn, f"gate {self.name!r}", rows, *statements)
                with plan.applied(conn):
                    answer = cast("bool | None", conn.execute(queries[plan.index]).scalar_one())
        except OperationalError:
            raise
        except DBAPIError as error:
            assert error.orig is not None, "of a statement that PostgreSQL has refused"
            why = postgres_said(error.orig, private=of.private).splitlines()[0]
            return {"yes": False, "why": f"it cannot be evaluated: {why}"}
        return {"yes": answer is True, "why": f"{self.sql} is {'null' if answer is None else str(answer).lower()}"}

    def _query(self, of: Prepared, *, with_counts: bool = False) -> Query:
        """Build the query. `with_counts` tells the planner how many rows each sink has."""
        tables: list[CTE] = []
        for name, (sink, rows) in of.tables.items():
            query = delta.select_rows(rows, sink)
            if isinstance(sink, ChangeTable):
                # Its delta also has the rows that unchanged values come from.
                query = sink.one_each(query.add_columns(literal(rows.txid).label("_txid")).subquery())
            # A load must compare text as a replay does, whose staging table always has this collation.
            query = query.with_only_columns(
                *(c.collate("C").label(c.name) if c.name in sink.unsorted_text else c for c in query.selected_columns)
            )
            if with_counts:
                tables.append(with_estimate(query, rows.count).cte(name).prefix_with("NOT MATERIALIZED"))
            else:
                tables.append(query.cte(name))
        return select(literal_column(f"({self.sql})", Boolean)).add_cte(*tables)
