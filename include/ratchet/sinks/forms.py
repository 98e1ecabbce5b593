"""The one form in which values are written that a transform may return in several: documents, UUIDs, times of day."""

# pyarrow makes its functions when it is imported.
# pyright: reportAttributeAccessIssue=false

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

import pyarrow as pa
import pyarrow.compute as pc

from ratchet.errors import TransformError
from ratchet.spec.columns import Column
from ratchet.spec.types import Array, Time, Type, Uuid, is_document
from ratchet.values.arrow import arrow_type
from ratchet.values.document_texts import staged_texts
from ratchet.values.documents import staged
from ratchet.values.unfit import Unfit

_UNREADABLE = object()
_PIECE_ROWS = 8192
_VECTORIZE_FROM = 64
"""Fewer rows are converted faster one by one."""


def in_one_form(sink: str, rows: pa.Table, columns: Sequence[Column], *, private: bool = False) -> pa.Table:
    """The rows with the values of these columns as they are written, so that equal ones are equal; may be themselves.

    TransformError where a value is none of its column's type; `private` keeps the value out of it.
    """
    rows, unfit = normalize(rows, columns, private=private)
    if unfit:
        raise TransformError(f"sink {sink!r}: {unfit[min(unfit)]}")
    return rows


def normalize(rows: pa.Table, columns: Sequence[Column], *, private: bool = False) -> tuple[pa.Table, dict[int, str]]:
    """Like `in_one_form`, but replace each unfit value with a null and return the reasons by row index."""
    unfit: dict[int, str] = {}
    for column in columns:
        if not _has_other_forms(column.type):
            continue
        at = rows.schema.get_field_index(column.name)
        chunks: list[pa.Array] = []
        for start in range(0, rows.num_rows, _PIECE_ROWS):
            piece = _staged_piece(column, rows.column(at).slice(start, _PIECE_ROWS), start, unfit, private)
            chunks += piece.chunks if isinstance(piece, pa.ChunkedArray) else [piece]
        rows = rows.set_column(at, column.name, pa.chunked_array(chunks, written_type(column.type)))
    return rows, unfit


def _staged_piece(
    column: Column, values: pa.ChunkedArray, start: int, unfit: dict[int, str], private: bool
) -> pa.Array | pa.ChunkedArray:
    """Convert the rows from index `start`, a column at a time where possible."""
    written = written_type(column.type)
    if written == pa.string() and len(values) >= _VECTORIZE_FROM:
        # The texts may not fit into one array, which holds 2 GiB.
        with suppress(pa.ArrowException):
            texts = staged_texts(column.type, values.combine_chunks())
            left = pc.and_(texts.is_null(), values.is_valid().combine_chunks())
            indexes = pc.indices_nonzero(left).to_pylist()
            if not indexes:
                return texts
            if len(indexes) < len(values) - values.null_count:
                others = _staged(column, values.take(indexes), [start + index for index in indexes], unfit, private)
                return pc.replace_with_mask(texts, left, pa.array(others, written))
    return pa.array(_staged(column, values, range(start, start + len(values)), unfit, private), written)


def _staged(
    column: Column, values: pa.ChunkedArray, indexes: Sequence[int], unfit: dict[int, str], private: bool
) -> list[object]:
    """Convert values one by one, and add the reasons of unfit ones to `unfit` under their `indexes`."""
    where, cells = f"column {column.name}", _python_values(values)
    for at, (index, value) in enumerate(zip(indexes, cells, strict=True)):
        cells[at] = None
        try:
            if value is _UNREADABLE:
                raise Unfit("invalid UTF-8 or a year outside 1 to 9999", column.type)
            cells[at] = staged(column.type, value)
        except Unfit as error:
            unfit.setdefault(index, error.said(where, private=private))
        except RecursionError:
            unfit.setdefault(index, f"{where} is nested too deeply")
    return cells


def written_type(kind: Type) -> pa.DataType:
    """The Arrow type in which a column is written: documents are their text."""
    return pa.string() if is_document(kind) else arrow_type(kind)


def written_schema(columns: Sequence[Column]) -> pa.Schema:
    """A schema of written columns; every one may be null, as rows are checked elsewhere."""
    return pa.schema([(c.name, written_type(c.type)) for c in columns])


def _python_values(values: pa.ChunkedArray) -> list[object]:
    """Convert a column, bisecting for the values that Python cannot represent."""
    try:
        return values.to_pylist()
    except (ValueError, OverflowError):
        half = len(values) // 2
        return _python_values(values[:half]) + _python_values(values[half:]) if half else [_UNREADABLE]


def _has_other_forms(kind: Type) -> bool:
    return is_document(kind) or isinstance(kind.element if isinstance(kind, Array) else kind, Uuid | Time)
