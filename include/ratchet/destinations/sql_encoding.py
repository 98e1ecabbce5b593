"""SQL expressions that encode rows for files, and nested values for other destinations.

`Json(…)` and `Csv(…)` with the same columns read the output back exactly. It does not depend on the session's output
format for dates, times or bytes.
"""

from __future__ import annotations

from collections.abc import Sequence

from psycopg import sql

from ratchet.spec.columns import Column
from ratchet.spec.types import (
    MICROS,
    Array,
    Binary,
    Boolean,
    Date,
    Decimal,
    Floating,
    Integer,
    Json,
    String,
    Time,
    Timestamp,
    Type,
    is_document,
)

Expression = sql.Composable
"""A SQL expression over the columns of a row."""

_NULL = sql.SQL("null::text")
_FORMULA_STARTS = "=+-@\t\r\n\uff1d\uff0b\uff0d\uff20"


def json_of(fields: Sequence[Column]) -> Expression:
    """Encode the columns, in order, as a JSON object."""
    members = [
        sql.SQL("{} || coalesce({}, 'null')").format(sql.Literal(f'"{column.name}":'), json_value(column))
        for column in fields
    ]
    return sql.SQL("'{{' || {} || '}}'").format(sql.SQL(" || ',' || ").join(members))


def csv_of(fields: Sequence[Column], spreadsheet_safe: bool = False) -> Expression:
    """Encode the columns as a CSV line. Null is empty; types that can be empty or contain commas are quoted."""
    cells = [sql.SQL("coalesce({}, '')").format(_field(column, spreadsheet_safe)) for column in fields]
    return sql.SQL(" || ',' || ").join(cells)


def key_of(column: Column) -> Expression:
    """Encode a scalar column as text without quotes, or as raw bytes."""
    if isinstance(column.type, Binary):
        return sql.Identifier(column.name)
    return _text(column.type, sql.Identifier(column.name))


def number_of(kind: Date | Timestamp | Time, value: Expression) -> Expression:
    """Encode a date as days since 1970, and a timestamp or time as microseconds since 1970 or midnight."""
    if isinstance(kind, Date):
        return sql.SQL("{} - date '1970-01-01'").format(value)
    # Exact, because EXTRACT returns numeric.
    return sql.SQL("(extract(epoch from {}) * 1000000)::bigint").format(value)


def unfit_of(fields: Sequence[Column]) -> Expression:
    """Select the name of a column whose value JSON cannot represent, or null.

    Those values are NaN, infinities, JSON null (which reads back as SQL null), and dates outside the four-digit years 1
    to 9999.
    """
    whens = [
        sql.SQL("when {} then {}").format(unfit, sql.Literal(column.name))
        for column in fields
        if (unfit := _unfit(column.type, sql.Identifier(column.name))) is not None
    ]
    return sql.SQL("case {} end").format(sql.SQL(" ").join(whens)) if whens else _NULL


def json_value(column: Column) -> Expression:
    """Encode a column as JSON text, or as null."""
    name = sql.Identifier(column.name)
    match column.type:
        case kind if is_document(kind):
            return sql.SQL("{}::text").format(name)
        case Array(Floating() as element):
            inner = sql.SQL("coalesce({}, 'null')").format(_text(element, sql.SQL("e")))
            return sql.SQL(
                "case when {0} is not null then '[' || array_to_string(array(select {1} from unnest({0}) "
                "with ordinality u(e, n) order by n), ',') || ']' end"
            ).format(name, inner)
        case Array(Binary() as element):
            return sql.SQL(
                "case when {0} is not null then array_to_json(array(select {1} from unnest({0}) "
                "with ordinality u(e, n) order by n))::text end"
            ).format(name, _text(element, sql.SQL("e")))
        case Array():
            return sql.SQL("array_to_json({})::text").format(name)
        case String():
            return sql.SQL("to_json({})::text").format(name)
        case Boolean() | Integer() | Decimal() | Floating() as kind:
            return _text(kind, name)
        case Timestamp(unit) as kind if unit is not None:
            return _text(kind, name)
        case kind:
            return sql.SQL("'\"' || {} || '\"'").format(_text(kind, name))


def _field(column: Column, spreadsheet_safe: bool) -> Expression:
    match column.type:
        case String():
            text = sql.Identifier(column.name)
        case Binary() as kind:
            text = _text(kind, sql.Identifier(column.name))
        case kind if is_document(kind) or isinstance(kind, Array):
            text = json_value(column)
        case kind:
            return _text(kind, sql.Identifier(column.name))
    if spreadsheet_safe and isinstance(column.type, String | Binary):
        text = _escape_formula(text)
    return sql.SQL("""'"' || replace({}, '"', '""') || '"'""").format(text)


def _escape_formula(text: Expression) -> Expression:
    """Put an apostrophe before text that a spreadsheet would evaluate, also after trimming spaces."""
    # Compared as bytes, since the database's encoding may lack the full-width characters.
    starts = sql.SQL(", ").join(sql.Literal(character.encode()) for character in _FORMULA_STARTS)
    escaped = sql.SQL("case when convert_to(left(ltrim({0}), 1), 'UTF8') in ({1}) then {2} || {0} else {0} end")
    return escaped.format(text, starts, sql.Literal("'"))


def _text(kind: Type, value: Expression) -> Expression:
    match kind:
        case Floating():
            # Decoders read -0 as an integer, which loses the sign.
            return sql.SQL("case {0}::text when '-0' then '-0.0' else {0}::text end").format(value)
        case Timestamp(unit) if unit is not None:
            numerator, denominator = MICROS[unit]
            # Exact, because EXTRACT returns numeric.
            return sql.SQL("trim_scale(extract(epoch from {}) * {})::text").format(
                value, sql.Literal(1_000_000 * denominator // numerator)
            )
        case Timestamp():
            return sql.SQL("to_char({} at time zone 'UTC', 'YYYY-MM-DD\"T\"HH24:MI:SS.US\"Z\"')").format(value)
        case Binary():
            return sql.SQL("translate(encode({}, 'base64'), E'\\n', '')").format(value)
        case Date():
            return sql.SQL("to_char({}, 'YYYY-MM-DD')").format(value)
        case _:
            return sql.SQL("{}::text").format(value)


def _unfit(kind: Type, value: Expression) -> Expression | None:
    none = sql.SQL("{} in ('NaN', 'Infinity', '-Infinity')")
    match kind:
        case Floating():
            return none.format(value)
        case Array(Floating()):
            return sql.SQL("{} && array['NaN', 'Infinity', '-Infinity']::{}[]").format(
                value, sql.SQL("real" if kind.element == Floating(32) else "double precision")
            )
        case Json():
            return sql.SQL("{} = 'null'::jsonb").format(value)
        case Date():
            return sql.SQL("{} not between date '0001-01-01' and date '9999-12-31'").format(value)
        case Timestamp(unit) if unit is not None:
            return sql.SQL("not isfinite({})").format(value)
        case Timestamp():
            return sql.SQL(
                "({0} < timestamptz '0001-01-01 00:00:00+00' or {0} >= timestamptz '10000-01-01 00:00:00+00')"
            ).format(value)
        case Array(Date()):
            return sql.SQL(
                "exists (select from unnest({}) u(e) where e not between date '0001-01-01' and date '9999-12-31')"
            ).format(value)
        case _:
            return None
