"""What every part of a spec is: frozen, checked when it is made, with errors that name the field."""

from __future__ import annotations

from typing import Any

from pydantic import BaseModel, ConfigDict, ValidationError

from ratchet.errors import SpecError
from ratchet.spec.columns import TABLE, check_columns, parse_columns
from ratchet.spec.durations import without_unit

LONGEST_NAME = 63
"""PostgreSQL's limit for a name, in bytes."""
LONGEST_ENDING = 5
"""The longest ending that ratchet adds to a table's name (`_once`, `_txid`), or to a column's (`_sum`)."""


class Declaration(BaseModel, frozen=True):
    """A frozen part of a spec; its fields with `kw_only=False` may be given by position."""

    model_config = ConfigDict(frozen=True, extra="forbid")

    def __init__(self, *args: Any, **data: Any) -> None:
        kind = type(self).__name__
        positional = self.positional()
        if len(args) > len(positional):
            plural = "s" * (len(positional) != 1)
            raise SpecError(f"{kind} takes {len(positional)} positional argument{plural}, not {len(args)}")
        for name, value in zip(positional, args, strict=False):
            if name in data:
                raise SpecError(f"{kind}.{name}: given both as a positional and as a keyword argument")
            data[name] = value
        try:
            super().__init__(**data)
        except ValidationError as error:
            problems = "; ".join(
                f"{kind}.{'.'.join(map(str, e['loc'])) or 'spec'}: {e['msg'].removeprefix('Value error, ')}"
                for e in error.errors()
            )
            raise SpecError(problems) from None
        if problems := "; ".join(f"{kind}.{each}" for each in without_unit(self, data)):
            raise SpecError(problems)

    @classmethod
    def positional(cls) -> list[str]:
        """The fields that may be given by position, in order."""
        return [name for name, field in cls.model_fields.items() if field.kw_only is False]


def column_list(ddl: str) -> str:
    """Check a column declaration; SpecError becomes pydantic's error, which names the field."""
    try:
        check_columns(ddl)
    except SpecError as error:
        # pydantic takes no message with half of a surrogate pair.
        raise ValueError(str(error).encode(errors="backslashreplace").decode()) from None
    return ddl


def sink_columns(ddl: str) -> str:
    """Check the columns of a sink, which the transform makes under these names."""
    for column in parse_columns(column_list(ddl)):
        if column.origin is not None:
            raise ValueError(
                f"column {column.name!r}: from is allowed only in source columns. A sink's columns come from the "
                "transform"
            )
    return ddl


def optional_column_list(ddl: str) -> str:
    """Check a format's columns, of which a table that consists of its key has none."""
    return ddl and column_list(ddl)


def optional_sink_columns(ddl: str) -> str:
    """Check the columns besides a sink's key, of which there may be none."""
    return ddl and sink_columns(ddl)


def table_name(name: str) -> str:
    """Check the name of a destination's table. It is part of an address, so each table has only one."""
    if sink_name(name).startswith("public."):
        raise ValueError(f"{name!r} names the default schema. Write {name.removeprefix('public.')!r} instead")
    return name


def sink_name(name: str) -> str:
    """Check the name of a sink's table."""
    if not TABLE.fullmatch(name):
        raise ValueError(
            f"{name!r} is not a legal table name. Use table or schema.table, with a to z, 0 to 9 and _, starting with "
            "a letter"
        )
    whole = name if "." in name else f"public.{name}"
    if len(whole) > LONGEST_NAME - LONGEST_ENDING:
        raise ValueError(
            f"{name!r} is too long: {whole} has {len(whole)} characters, and the maximum is "
            f"{LONGEST_NAME - LONGEST_ENDING}. Its delta table and indexes are named after it, and PostgreSQL limits "
            f"names to {LONGEST_NAME} characters"
        )
    return name
