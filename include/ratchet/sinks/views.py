"""The view over a sink's delta table, which shows the rows up to the head and adds their topic."""

from __future__ import annotations

from psycopg import sql
from sqlalchemy import Connection

from ratchet.ledger.schema import heads, topics
from ratchet.ledger.topics import PER_TOPIC
from ratchet.sinks.port import Sink


def create(conn: Connection, pipeline: str, sink: Sink, existing: list[str]) -> None:
    """Create or replace the view. Its `existing` columns keep their order, and new ones follow."""
    wanted = [c.name for c in sink.target.columns]
    names = [*existing, *(name for name in wanted if name not in existing)]
    columns = [_column(name) for name in names]
    statement = sql.SQL(
        "create or replace view {view} as select {columns} from {rows} d "
        # The join key is unique, so the planner removes the join unless the query uses _topic.
        "left join {topics} t on t.pipeline = {pipeline} and t.source = d._source and t.number = d._partition / {per} "
        # PostgreSQL estimates that a comparison with an unknown value selects a third of the rows, and would read the
        # whole table through the BRIN index. Adding 0 rules out the index and gives a sequential scan.
        "where d._txid + 0 <= (select txid from {heads} where pipeline = {pipeline})"
    ).format(
        view=sql.Identifier(*sink.table),
        columns=sql.SQL(", ").join(columns),
        rows=sql.Identifier(*sink.home),
        topics=sql.Identifier(str(topics.schema), topics.name),
        per=sql.Literal(PER_TOPIC),
        heads=sql.Identifier(str(heads.schema), heads.name),
        pipeline=sql.Literal(pipeline),
    )
    driver = conn.connection.driver_connection
    assert driver is not None, "the connection must be open"
    driver.execute(statement)


def _column(name: str) -> sql.Composable:
    if name == "_topic":
        return sql.SQL("t.topic as _topic")
    if name == "_partition":
        # Show Kafka's partition number within the topic.
        return sql.SQL("d._partition % {} as _partition").format(sql.Literal(PER_TOPIC))
    return sql.SQL("d.{}").format(sql.Identifier(name))
