"""The reasons for which a plan is refused. None quotes the plan's values."""

from __future__ import annotations

from ratchet.spec import functions


class Refusal(Exception):
    """Its text continues a sentence that begins with the transform's name."""


_BATCH = "so its result depends on the batch."
_BY_RECORD = "To work within each record, "
DEDUPLICATION = (
    f"uses dropDuplicates or distinct on the records, {_BATCH} "
    "Use a First sink, which removes duplicates across all transactions. "
    f"{_BY_RECORD}list the columns, with _partition and _offset."
)
WINDOW = (
    f"uses a window function across records, {_BATCH} Use a First or Upsert sink for one row per key, or put the "
    f"window function in a view over the sink. {_BY_RECORD}partition by _partition and _offset."
)
AGGREGATE = (
    f"aggregates across records, {_BATCH} Return the rows ungrouped to an Accumulate sink. "
    f"{_BY_RECORD}group by _partition and _offset."
)
LIMIT = (
    f"uses limit, offset or sample on the records, {_BATCH} "
    "Filter on the records' own columns, or set max_records to limit the size of a transaction."
)
JOIN = (
    f"joins or compares records with other records, {_BATCH} Load both kinds into sinks, and join those in a view. "
    f"{_BY_RECORD}join on _partition and _offset."
)
UNMATCHED = (
    f"selects rows of a reference table by whether a record matches them, {_BATCH} "
    "Use an inner join, or a left join with the records on the left."
)
SHARED_NUMBER = (
    "reads _n after a generator or union, where all rows of a record still have the same number. Tell exploded rows "
    "apart by the index that posexplode gives, and united ones by a literal. For the number that the record's row had "
    "in the source, copy _n to another column first."
)
UNREADABLE = (
    "cannot be checked, because Spark does not show its whole plan. Raise spark.sql.debug.maxToStringFields and "
    "spark.sql.maxPlanStringLength."
)


def repeats_first(sink: str) -> str:
    return (
        f"uses dropDuplicates or distinct on the records, {_BATCH} "
        f"Remove that call, because sink {sink!r} is a First that removes these duplicates across all transactions."
    )


def unnamed_position(column: str) -> str:
    return (
        f"computes a value from {column} without naming it, as * does in a view, where ratchet adds the position. "
        "List the columns that you mean, in the transform's module."
    )


def whole_row(metadata: list[str]) -> str:
    return (
        f"computes a value from all columns, as * and df.columns do, and they include {', '.join(metadata)}. A hash of "
        "those would differ between duplicates. Leave them out of the value, or rename those that belong in it."
    )


def ambiguous_clock(word: str) -> str:
    return f"has a column named {word}, and that word in SQL. Write {word}() for the clock, or `{word}` for the column."


def unknown(node: str) -> str:
    return (
        f"uses an operation that is not known to work record by record ({node} in Spark's plan). Use select, filter, "
        "explode, union, a UDF, mapInPandas or a join to reference data."
    )


def call(function: str) -> str:
    return f"calls {function}(), but {functions.instead_of(function) or functions.CLOCK}."
