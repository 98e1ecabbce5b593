"""Applies truncations and unchanged values for `run`, which has no database to do so."""

# pyarrow has no type annotations.
# pyright: reportUnknownMemberType=false, reportUnknownArgumentType=false, reportUnknownVariableType=false
# pyright: reportUnknownParameterType=false, reportMissingTypeStubs=false

from __future__ import annotations

import numpy as np
import pyarrow as pa

from ratchet.errors import UnappliedChange
from ratchet.sinks import unchanged_rows
from ratchet.sinks.change_table import ChangeTable
from ratchet.sinks.combine import sort_groups
from ratchet.sinks.types import DELETED
from ratchet.values.sightings import Kind, Sightings, Sign


def applied(sink: ChangeTable, rows: pa.Table, signs: Sightings) -> pa.Table:
    """Return each key's last row since the last truncation, with its unchanged values.

    Raises:
        UnappliedChange: One of them has no earlier row to take a value from, or a commit would refuse the truncation.
    """
    for partition, (_, last) in signs.get(Sign(Kind.TRUNCATION), {}).items():
        if partition in rows["_partition"].to_numpy():
            _check_truncation(sink, signs, partition, last.offset)
            rows = rows.filter(rows["_offset"].to_numpy() > last.offset)
    if not unchanged_rows.find(rows, sink.fields):
        return rows
    order, ends_key = sort_groups(rows, sink.key_names, [rows["_offset"]])
    rows = rows.take(order)
    is_first = np.append(True, ends_key | rows[DELETED.name].to_numpy()[:-1])
    for column, is_marker in unchanged_rows.find(rows, sink.fields).items():
        sources = np.maximum.accumulate(np.where(is_marker & ~is_first, 0, np.arange(rows.num_rows)))
        rows = rows.set_column(rows.schema.get_field_index(column.name), column.name, rows[column.name].take(sources))
    rows = rows.filter(np.append(ends_key, True))
    for column, is_marker in unchanged_rows.find(rows, sink.fields).items():
        raise UnappliedChange(
            f"the record at offset {rows['_offset'].filter(is_marker)[0]} lacks the unchanged large value of column "
            f"{column.name}, and sink {sink.name!r} has no previous row. Add an earlier record of its key"
        )
    return rows


def _check_truncation(sink: ChangeTable, signs: Sightings, partition: int, offset: int) -> None:
    tables = [sign for sign, spans in signs.items() if sign.kind is Kind.TABLE and sign.detail and partition in spans]
    if len(tables) > 1:
        obstacle = "other source tables share the topic"
    elif Sign(Kind.CLEARING, sink.name) not in signs:
        obstacle = "the transform does not pass deletions on"
    else:
        return
    raise UnappliedChange(
        f"the record at offset {offset} is a truncation of the source table, which sink {sink.name!r} cannot apply, "
        f"because {obstacle}. A pipeline would stop here, so leave that record out"
    )
