"""Decoding a batch in parts, and putting the results back in record order."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

import numpy as np
import pyarrow as pa

from ratchet.formats.port import Decoded, Decoder

Part = tuple[Decoded, Sequence[int]]
"""A result, and the record number of each value that was decoded for it."""


def decode_part(decoder: Decoder, values: pa.BinaryArray, headers: pa.ListArray | None, numbers: Sequence[int]) -> Part:
    """Decode only the records with these numbers."""
    indices = pa.array(numbers, pa.int64())
    return decoder.decode(values.take(indices), None if headers is None else headers.take(indices)), numbers


def merge(parts: Sequence[Part], count: int, rejected: Mapping[int, str] | None = None) -> Decoded:
    """Combine one or more parts into the result for `count` records. `rejected` has the errors of records left out."""
    errors = dict(rejected or {})
    for decoded, numbers in parts:
        errors |= {numbers[index]: error for index, error in errors_of(decoded).items()}
    parents = np.concatenate([np.array(numbers, np.int32)[decoded.parents.to_numpy()] for decoded, numbers in parts])
    order = np.argsort(parents, kind="stable")
    results = [decoded for decoded, _ in parts]
    schema = results[0].columns.schema
    arrays = [pa.concat_arrays([each.columns.column(i) for each in results]).take(order) for i in range(len(schema))]
    found = frozenset[str]().union(*(each.found for each in results))
    return Decoded(
        pa.RecordBatch.from_arrays(arrays, schema=schema),
        pa.array(parents[order], pa.int32()),
        pa.array([errors.get(number) for number in range(count)], pa.string()),
        found,
        {name: names for each in results for name, names in each.beside.items() if name not in found},
        sum(each.cut for each in results),
        None if results[0].deleted is None else pa.concat_arrays([each.deleted for each in results]).take(order),
        [(traits, [numbers[i] for i in indexes]) for decoded, numbers in parts for traits, indexes in decoded.traits],
    )


def errors_of(decoded: Decoded) -> dict[int, str]:
    """Return the errors by value number."""
    if decoded.errors.null_count == len(decoded.errors):
        return {}
    numbers = np.flatnonzero(decoded.errors.is_valid().to_numpy(zero_copy_only=False))
    return dict(zip(numbers.tolist(), decoded.errors.drop_null().to_pylist(), strict=True))
