"""The space that a row takes within an InnoDB page, in the DYNAMIC row format."""

from __future__ import annotations

from collections.abc import Sequence

from ratchet.destinations.sql_table.flavors import MARIADB, Flavor
from ratchet.spec import types
from ratchet.spec.columns import Column

DEFAULT_PAGE_BYTES = 16 << 10
MAX_INLINE_BYTES = 40
"""A text or binary value of up to this size cannot be moved out of the row."""
POINTER_BYTES = 22
"""The space that a longer value takes once it has been moved."""
_HEADER_BYTES = 18
_MAX_COLUMNS = 1017
_MAX_DEFINITION_BYTES, _DEFINITION_BYTES_PER_COLUMN = 65_245, 18
_REMEDY = "Combine columns in a struct or json column, or split them between two sinks"
_FIXED_BYTES: dict[type, int] = {types.Boolean: 1, types.Date: 3, types.Time: 6, types.Timestamp: 8, types.Uuid: 37}


def max_row_bytes(page_bytes: int) -> int:
    """Return the largest row size. A page must hold two rows, and no row reaches 16 KiB."""
    return min(page_bytes // 2 - 67, 16_382)


def overhead(nullable_columns: int, hidden: Sequence[Column]) -> int:
    """Return the size of a row's header, null bitmap and hidden columns."""
    return _HEADER_BYTES + (nullable_columns + 7) // 8 + sum(fixed_bytes(column.type) or 0 for column in hidden)


def fixed_bytes(kind: types.Type) -> int | None:
    """Return the size of a value that is not null, or None if it varies."""
    match kind:
        case types.Integer(bits) | types.Floating(bits):
            return bits // 8
        case types.Decimal(precision, scale):
            return sum(digits // 9 * 4 + (digits % 9 + 1) // 2 for digits in (precision - scale, scale))
        case _:
            return _FIXED_BYTES.get(type(kind))


def table_problem(fields: Sequence[Column], key: Sequence[Column], hidden: Sequence[Column]) -> str | None:
    """Return the reason why no server can create the table, with a remedy."""
    if problem := _key_problem(key, MARIADB):
        return problem
    if len(fields) > (allowed := _MAX_COLUMNS - len(hidden)):
        return f"the sink has {len(fields):,} columns, but InnoDB has room for {allowed:,}. {_REMEDY}"
    if sum(len(column.name) + _DEFINITION_BYTES_PER_COLUMN for column in (*fields, *hidden)) > _MAX_DEFINITION_BYTES:
        return "the column names together are too long for a MariaDB table definition. Shorten them"
    return None


def width_problem(
    fields: Sequence[Column],
    key: Sequence[Column],
    hidden: Sequence[Column],
    page_bytes: int = DEFAULT_PAGE_BYTES,
    flavor: Flavor = MARIADB,
) -> str | None:
    """Return the reason why such a server cannot create the table under innodb_strict_mode."""
    size = overhead(len(fields) - len(key), hidden) + sum(_declared_bytes(column.type, flavor) for column in fields)
    if size > (limit := max_row_bytes(page_bytes)):
        return f"the columns need {size:,} bytes in each row, but InnoDB allows {limit:,}. {_REMEDY}"
    return _key_problem(key, flavor)


def _key_problem(key: Sequence[Column], flavor: Flavor) -> str | None:
    if len(key) > (limit := flavor.max_key_columns):
        return f"the key has {len(key)} columns, but {flavor.name} allows {limit}. Combine some in a transform"
    return None


def _declared_bytes(kind: types.Type, flavor: Flavor) -> int:
    return flavor.uuid_bytes if kind == types.UUID else fixed_bytes(kind) or flavor.text_bytes
