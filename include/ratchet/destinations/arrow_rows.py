"""Lossless conversion of PostgreSQL's CSV output to Arrow batches, for file-based destinations."""

from __future__ import annotations

from collections.abc import Generator, Sequence
from contextlib import closing

import pyarrow as pa
from psycopg import sql
from pyarrow import csv

from ratchet.destinations import sql_encoding
from ratchet.destinations.compatibility import as_rendered
from ratchet.destinations.content import Content
from ratchet.errors import DestinationRefused, StageMismatch
from ratchet.formats.json.rendered import RenderedDecoder
from ratchet.sinks.types import TXID
from ratchet.spec.columns import Column
from ratchet.spec.types import Array, Binary, Date, Map, Struct, Time, Timestamp, Type
from ratchet.values.arrow import arrow_schema, arrow_type

_NESTED, _UNFIT = "_ratchet_nested", "_ratchet_unfit"


def arrow_rows(content: Content, columns: Sequence[Column], where: str) -> Generator[pa.RecordBatch]:
    """Yield batches of a few MiB with the `arrow_schema` of `columns`, which must include `_txid`.

    Raises DestinationRefused for a value that cannot be stored exactly, besides the errors of reading `content`.
    """
    # A number goes first, because the CSV reader would strip a byte-order mark from a leading string.
    plain = sorted((c for c in columns if not _is_nested(c.type)), key=lambda column: column.name != TXID.name)
    nested = tuple(as_rendered(column) for column in columns if _is_nested(column.type))
    expressions = [_scalar_expression(column.type, sql.Identifier(column.name)) for column in plain]
    names, types = [column.name for column in plain], [_csv_type(column.type) for column in plain]
    checked = [*nested, *(column for column in plain if isinstance(column.type, Date))]
    if checked:
        expressions, names, types = (
            [*expressions, sql_encoding.unfit_of(checked)],
            [*names, _UNFIT],
            [*types, pa.string()],
        )
    decoder = RenderedDecoder(nested) if nested else None
    if nested:
        expressions, names, types = (
            [*expressions, sql_encoding.json_of(nested)],
            [*names, _NESTED],
            [*types, pa.binary()],
        )
    schema = arrow_schema(tuple(columns))
    with closing(content.as_csv(expressions)) as chunks:
        for chunk in chunks:
            arrays = read_csv(chunk, names, types, where)
            if checked:
                _check(arrays.pop(_UNFIT), where)
            if decoder is not None:
                arrays |= _decode_nested(decoder, arrays.pop(_NESTED), where)
            cells = [arrays[field.name] for field in schema]
            yield pa.RecordBatch.from_arrays(
                [c if c.type == field.type else c.view(field.type) for c, field in zip(cells, schema, strict=True)],
                schema=schema,
            )


def _is_nested(kind: Type) -> bool:
    return isinstance(kind, Array | Map | Struct | Binary)


def _scalar_expression(kind: Type, value: sql.Composable) -> sql.Composable:
    match kind:
        case Date() | Timestamp():
            return sql_encoding.number_of(kind, value)
        case Time():
            return sql.SQL("to_char({}, 'HH24:MI:SS.US')").format(value)
        case _:
            return value


def _csv_type(kind: Type) -> pa.DataType:
    """Return the type to parse from CSV, in which dates and timestamps are numbers."""
    match kind:
        case Date():
            return pa.int32()
        case Timestamp():
            return pa.int64()
        case _:
            return arrow_type(kind)


def read_csv(chunk: bytes, names: list[str], types: list[pa.DataType], where: str) -> dict[str, pa.Array]:
    """Parse complete rows of PostgreSQL's CSV. There is no read-ahead, so no thread is left holding the cursor."""
    # Number the columns, because a user's column may have the same name as an internal one.
    numbered = [str(number) for number in range(len(names))]
    try:
        table = csv.read_csv(
            pa.BufferReader(chunk),
            csv.ReadOptions(column_names=numbered, block_size=len(chunk) + 1, use_threads=False),
            csv.ParseOptions(newlines_in_values=True),
            csv.ConvertOptions(
                column_types=dict(zip(numbered, types, strict=True)),
                # PostgreSQL quotes an empty string, but not a null.
                null_values=[""],
                strings_can_be_null=True,
                quoted_strings_can_be_null=False,
                true_values=["t"],
                false_values=["f"],
            ),
        )
    except pa.ArrowInvalid as error:
        # The original message may quote a value.
        raise DestinationRefused(f"{where}: a row cannot be read as Arrow; nothing was sent") from error
    return {name: column.combine_chunks() for name, column in zip(names, table.columns, strict=True)}


def _check(unfit: pa.Array, where: str) -> None:
    column_names = unfit.drop_null()
    if len(column_names):
        raise DestinationRefused(
            f"{where}: column {column_names[0]} contains a date outside the years 1 to 9999, or NaN or infinity in an "
            "array; nothing was sent. Filter out such rows in the transform."
        )


def _decode_nested(decoder: RenderedDecoder, values: pa.Array, where: str) -> dict[str, pa.Array]:
    decoded = decoder.decode(values)
    if decoded.errors.null_count < len(values):
        raise StageMismatch(f"{where}: a row in the ledger's database cannot be decoded; nothing was sent")
    return dict(zip(decoded.columns.schema.names, decoded.columns.columns, strict=True))
