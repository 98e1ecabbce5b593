"""Appends to a user's existing table. No view hides uncommitted rows there, so each commit copies from staging."""

from __future__ import annotations

from functools import cache
from typing import ClassVar, Literal

from pydantic import field_validator
from sqlalchemy import ColumnElement, Connection, MetaData, Table, case, insert, literal

from ratchet.ledger.topics import PER_TOPIC, Topics
from ratchet.sinks import delta
from ratchet.sinks.append_only import Kept
from ratchet.sinks.port import Applied, Delta, Taken, Touched
from ratchet.sinks.revisions import measuring
from ratchet.sinks.types import POSITION, TXID, sql_column
from ratchet.spec.columns import Column, parse_columns
from ratchet.spec.declaration import sink_columns
from ratchet.spec.types import STRING

TOPIC = Column("_topic", STRING, False)


class Copied(Kept, frozen=True):
    """The implementation of `Append(…, existing=True)`."""

    is_view: ClassVar[bool] = False
    kind: Literal["copied"] = "copied"
    columns: str
    _check = field_validator("columns")(sink_columns)

    @property
    def needed(self) -> tuple[Column, ...]:
        return parse_columns(self.columns)

    @property
    def written(self) -> tuple[Column, ...]:
        return (*self.needed, *POSITION)

    @property
    def position(self) -> tuple[Column, ...]:
        return POSITION

    @property
    def stages(self) -> bool:
        return True

    @property
    def brings_table(self) -> bool:
        return True

    @property
    def target(self) -> Table:
        return target_table(self.table, self.needed)

    @property
    def rows_table(self) -> Table:
        return self.target

    @property
    def tables(self) -> tuple[Table, ...]:
        return (self.target,)

    @property
    def described(self) -> str:
        return f"every row, once, in an existing table: `{self.columns}`"

    def fold(self, conn: Connection, of: Delta) -> Applied:
        into, staged = self.target, delta.table(of.rows.relation, self)
        computed = {"_topic": _topic_name(of.topics, staged.c._partition), TXID.name: staged.c._txid}
        names = [c.name for c in into.columns]
        query = delta.select_rows(of.rows, self).with_only_columns(*(computed.get(n, staged.c.get(n)) for n in names))
        statement = insert(into).from_select(names, query)
        delta.check_count(of, self, measuring.write(conn, statement, of.measurement))
        return self.noted(of)

    def replace(self, conn: Connection, of: Delta, head: int) -> None:
        """Do nothing. Readers query the table directly, so `refold` replaces the rows under the commit lock."""

    def refold(self, conn: Connection, of: Delta, left: Touched | Taken | None, head: int) -> Applied:
        taken = self._give_way(conn, of)
        self.fold(conn, of)
        return super().refold(conn, of, taken, head)


def _topic_name(topics: Topics, partition: ColumnElement[int]) -> ColumnElement[str]:
    """Return an expression for the topic name of a pipeline-wide partition number."""
    if len(topics) == 1:
        return literal(topics.names[0])
    return case(dict(enumerate(topics.names)), value=partition // PER_TOPIC)


@cache
def target_table(place: tuple[str, str], fields: tuple[Column, ...]) -> Table:
    """Return the table as readers see it. Cached so that SQLAlchemy can reuse compiled statements."""
    schema, name = place
    return Table(name, MetaData(), *map(sql_column, (*fields, TOPIC, *POSITION, TXID)), schema=schema)
