"""Matching a CSV header to the declared fields, and naming the likely cause when a value does not fit."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Sequence

from ratchet.formats.port import NoRow
from ratchet.values.unfit import excerpt

_TITLE_LINES = 5


def positions(fields: Sequence[str], header: Sequence[str]) -> list[int | None]:
    """Return the position of each field. Without an exact match, case and surrounding spaces are ignored.

    Raises:
        NoRow: The header is ambiguous, or has none of the fields.
    """
    for name, count in Counter(header).items():
        # Spreadsheets export unused columns with empty names.
        if count > 1 and (name or name in fields):
            raise NoRow(f'the value: found the name "{excerpt(name)}" twice, wanted names told apart')
    exact = {name: position for position, name in enumerate(header)}
    similar: dict[str, list[int]] = {}
    for name in exact.keys() - fields:
        similar.setdefault(_folded(name), []).append(exact[name])
    result: list[int | None] = []
    for field in fields:
        candidates = [exact[field]] if field in exact else similar.get(_folded(field), [])
        if len(candidates) > 1:
            raise NoRow(f'the value: found several names like "{excerpt(field)}", wanted one; choose it with from')
        result.append(candidates[0] if candidates else None)
    if fields and all(position is None for position in result):
        raise NoRow(
            f'the value: found the first line "{excerpt(",".join(header))}", wanted a header with a declared name'
        )
    return result


def likely_cause(value: bytes, separator: str, fields: Sequence[str], has_header: bool) -> str:
    """Return a suffix for the error of an unreadable value, or "" if no cause is apparent."""
    first, *later = value.decode("utf-8-sig", "replace").lstrip("\r\n").split("\n", _TITLE_LINES)[:_TITLE_LINES]
    declared = set(map(_folded, fields))

    def names(line: str, between: str) -> set[str]:
        return {_folded(name).strip('"') for name in line.split(between)}

    if not has_header and names(first, separator) == declared:
        return '; the first line looks like a header: set rows="lines" and header=True'
    if has_header and declared & names(first, separator):
        return ""
    if has_header and any(declared & names(line, between) for line in later for between in separator + ",;\t|"):
        return '; a title row seems to precede the header: add "title" to the format\'s unwrap'
    for other in ",;\t|".replace(separator, ""):
        splits = first.count(other) == len(fields) - 1 != first.count(separator)
        if other in first and (declared & names(first, other) if has_header else splits):
            return f"; the fields seem to have another separator: set separator={json.dumps(other)}"
    return ""


def _folded(name: str) -> str:
    return name.strip().casefold()
