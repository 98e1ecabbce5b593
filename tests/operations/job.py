"""A slice's Spark job, run in this process with the product's decoder, row checks and writer."""

from __future__ import annotations

from dataclasses import replace

import pyarrow as pa

from ratchet import Pipeline
from ratchet.ledger.connection import Ledger
from ratchet.ledger.work import SliceWork, Tag, Vote
from ratchet.protocol import direct
from ratchet.protocol.delivery.deliver import Open
from ratchet.sinks.lookup import sinks_of
from ratchet.sinks.writer import Into, Writer, vote_for
from ratchet.spark.tally import Tally
from ratchet.spec.pipeline import DEAD_LETTERS
from ratchet.testing.records import Record
from ratchet.testing.run import outputs_of
from ratchet.values.endpoint import Endpoint
from tests.ledger.staging import records_of
from tests.proof.timestamps import time_range

from .oracle import Oracle
from .records import Position, Row, is_deletion, optional_fields
from .stores import Site, route


def run_job(ledger: Ledger, spec: Pipeline, work: SliceWork, opens: Open, site: Site, oracle: Oracle) -> Vote:
    positions = sorted(records_of(ledger, work))
    rows = [
        oracle.process(work.token.txid, work.token.revision, work.releases is not None, position)
        for position in positions
    ]
    messages = [_message(row, site) for row in rows]
    if spec.close:
        messages = [replace(each, timestamp=oracle.time_of(at)) for each, at in zip(messages, positions, strict=True)]
    tally, endpoints = Tally(), {"warehouse": Endpoint(site.warehouse_url, extra={"sinks": [*oracle.written_sinks()]})}
    outputs = outputs_of(spec, messages, work.txn_time, None, endpoints, None, work, tally)
    stagings, sinks = direct.stagings(ledger, spec, opens), sinks_of(spec)
    into = Into(ledger.url, work.token, work.ranges, work.relations, work.source, spec.private, stagings)
    with Writer(into, Tag(0, 0), sinks) as writer:
        for sink in sinks:
            if sink.name in outputs:
                writer.write(sink, _with_metadata(outputs[sink.name], positions, rows))
        votes = {name: vote_for([result] if result.rows else []) for name, result in writer.finish().items()}
    vote = Vote(len(rows), work.ranges, votes, votes[DEAD_LETTERS].rows, {}, spec.code_hash, "test", {})
    return replace(vote, drift=tally.stored_drift, **time_range(positions))


def _message(row: Row | None, site: Site) -> Record:
    if row is None:
        return Record({"amount": "zwölf", "unseen": 1}, key="nobody")
    value = {"city": row.city, "amount": row.amount, "route": route(site, row.city), **optional_fields(row)}
    return Record(row.raw or value, key=row.customer)


def _with_metadata(table: pa.Table, positions: list[Position], rows: list[Row | None]) -> pa.Table:
    """Set the positions and deletion flags, because `outputs_of` numbers its records from 0 in partition 0."""
    numbers = table["_offset"].to_pylist()
    columns = {
        "_partition": lambda number: positions[number][0],
        "_offset": lambda number: positions[number][1],
        "_deleted": lambda number: is_deletion(rows[number]),
    }
    for index, column in enumerate(table.schema):
        if column.name in columns:
            table = table.set_column(index, column, pa.array(map(columns[column.name], numbers), column.type))
    return table
