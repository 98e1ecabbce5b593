"""Accumulate: sums, averages, minima, maxima, distinct counts and the number of rows, per key."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import TYPE_CHECKING, Annotated, ClassVar, Literal

import sqlalchemy as sa
from pydantic import Field, field_validator, model_validator
from sqlalchemy import Connection, FromClause, Table, cast, func, select

from ratchet.ledger.faults import Faults
from ratchet.sinks import averages
from ratchet.sinks.bulk_merge import Update
from ratchet.sinks.keyed import Keyed
from ratchet.sinks.planning import make_room
from ratchet.sinks.port import Check, Delta, Touched
from ratchet.sinks.revisions import subtotals
from ratchet.sinks.types import ALL, POSITION, TXID
from ratchet.spec.columns import IDENTIFIER, Column, parse_columns
from ratchet.spec.declaration import LONGEST_NAME, sink_columns
from ratchet.spec.parts import DeclaredSink
from ratchet.spec.source import Topic
from ratchet.spec.sql import Sql
from ratchet.spec.statement import RECORDS
from ratchet.spec.types import BIGINT, DOUBLE, Binary, Boolean, Decimal, Type, Uuid, is_scalar

if TYPE_CHECKING:
    import pyarrow as pa

PARTS = ("sum", "min", "max", "avg", "distinct")


class Accumulate(Keyed, frozen=True):
    """Keeps exact sums, averages, minimums, maximums, distinct counts and row counts per key."""

    has_positions: ClassVar[bool] = False
    kind: Literal["accumulate"] = "accumulate"
    key: str | None = None
    """The columns that make a key, as `"customer string"`. Without a key, the table has one row for all records."""
    sum: str | None = None
    """Columns of integers or decimals whose values are summed; `x` gives `x_sum`."""
    min: str | None = None
    """Columns whose least value is kept; `x` gives `x_min`."""
    max: str | None = None
    """Columns whose greatest value is kept; `x` gives `x_max`."""
    avg: str | None = None
    """The integer or decimal columns to average. Column `x` produces `x_avg`, a double. Without `of`, the table also
    has `x_sum`, and the number of values in `x_count`."""
    distinct: str | None = None
    """The columns whose distinct values are counted, which needs `of`. Column `x` produces `x_distinct`."""
    count: str | None = None
    """The name of the column with the number of rows."""
    of: Annotated[str, Field(min_length=1)] | None = None
    """The name of a `First` or `Upsert` whose [current rows are totalled](../guides/pipelines.md#keep-totals), in
    place of the records. `"records"` totals every record, as the default does, and is required where records repeat
    the rows of a `First` or `Upsert`."""
    _check = field_validator("key", *PARTS)(lambda ddl: ddl if ddl is None else sink_columns(ddl))

    @model_validator(mode="after")
    def _is_exact(self) -> Accumulate:
        for name in ("key", *PARTS):
            for column in self.columns_of(name):
                if column.floating:
                    raise ValueError(
                        f"{name}: {column.name!r} is a {column.type}, whose sums and keys are not exact; "
                        f"cast it in the transform and declare {column.name} decimal(18,6)"
                    )
                if not is_scalar(column.type):
                    raise ValueError(
                        f"{name}: {column.name!r} is a {column.type}, which cannot be sorted; use a scalar column"
                    )
                if name in ("min", "max") and isinstance(column.type, Boolean | Uuid):
                    other = "int" if isinstance(column.type, Boolean) else "string"
                    raise ValueError(
                        f"{name}: {column.name!r} is a {column.type}, for which PostgreSQL has no {name}; "
                        f"cast it in the transform and declare {column.name} {other}"
                    )
                if name in ("min", "max") and isinstance(column.type, Binary) and self.derived_from:
                    raise ValueError(
                        f"{name}: {column.name!r} is a binary, for which only PostgreSQL 18 has a {name}; "
                        f"convert it to hexadecimal in the transform and declare {column.name} string"
                    )
                if name in ("sum", "avg") and not column.exact:
                    raise ValueError(f"{name}: {column.name!r} is a {column.type}; sums need integers or decimals")
        if self.count is not None and not IDENTIFIER.fullmatch(self.count):
            raise ValueError(f"count: {self.count!r} is not a legal column name")
        names = self.key_names + self.measures
        for measure in self.measures:
            if len(measure) > LONGEST_NAME:
                raise ValueError(
                    f"{measure!r} is too long: PostgreSQL allows {LONGEST_NAME} characters in a name; shorten it"
                )
        for was in (was for new, old in self.renamed for was in self.stored_as(new, old).values()):
            if was in names:
                raise ValueError(f"renamed: the old name {was!r} is still a column; remove that column or the entry")
        if not self.measures:
            raise ValueError("declare at least one of sum, min, max, avg, distinct, count")
        if len(set(names)) != len(names):
            raise ValueError(f"duplicate column name among {', '.join(names)}; rename one of the columns")
        kinds: dict[str, Type] = {}
        for column in (c for part in ("key", *PARTS) for c in self.columns_of(part)):
            if kinds.setdefault(column.name, column.type) != column.type:
                raise ValueError(
                    f"{column.name!r} is declared {kinds[column.name]} and {column.type}; use the same type"
                )
        if self.distinct and not self.derived_from:
            raise ValueError(
                "distinct: distinct values are counted among the rows of a First or Upsert. Name one that has this "
                f"sink's columns in of, with the id of a row as its key: {self._example_with_parent()}"
            )
        return self

    def _example_with_parent(self) -> str:
        parent, columns = f"{self.table[1][:40]}_rows", ", ".join(str(c) for c in self.needed if c.name != "id")
        key = next((str(column) for column in self.needed if column.name == "id"), "id string")
        fields = "".join(f', {name}="{value}"' for name in ("key", *PARTS, "count") if (value := getattr(self, name)))
        return (
            f'[First("{parent}", key="{key}", columns="{columns}"), Accumulate("{self.name}", of="{parent}"{fields})]'
        )

    @property
    def derived_from(self) -> str | None:
        return self.of.removeprefix("sink:") if self.of and self.of.removeprefix("topic:") != RECORDS else None

    @property
    def adds_up_records(self) -> bool:
        """Whether a repeated record changes its sums, averages or count."""
        return bool(self.sum or self.avg or self.count) and not self.derived_from

    def parent_problems(
        self, sinks: Sequence[DeclaredSink], source: Topic | None = None, transform: object = None
    ) -> Iterator[str]:
        if self.of == RECORDS and any(sink.name == RECORDS for sink in sinks):
            yield (
                f'{self.name!r} has of="{RECORDS}", which means every record, but a sink has that name too. Set '
                f'of="sink:{RECORDS}" to total that sink, or of="topic:{RECORDS}" to total every record'
            )
        if self.derived_from is None:
            return
        subject = f"{self.name!r} totals {self.derived_from!r}"
        candidates = {sink.name: sink for sink in sinks if isinstance(sink, Keyed) and sink.has_positions}
        if self.derived_from in candidates:
            yield from (f"{subject}, {problem}" for problem in self._column_problems(candidates[self.derived_from]))
            return
        fitting = [repr(name) for name, sink in candidates.items() if not any(self._column_problems(sink))]
        remedy = f"Set of to {' or '.join(fitting)}" if fitting else "Name or add one that has this sink's columns"
        if steps := source and self._steps_to_total_records(source, transform):
            remedy += f". To total the records instead, {steps}, under a new name if the sink was already migrated"
        yield f"{subject}, which is not a First or Upsert in the same list of sinks. {remedy}"

    def _steps_to_total_records(self, source: Topic, transform: object) -> str | None:
        """Return all the changes that make the spec valid without `of`, or None if the source cannot feed the sink."""
        if transform is None:
            return None if source.compacted or self.model_copy(update={"of": None}).lacks(source) else "remove of"
        if not isinstance(transform, Sql):
            return f"remove of and return rows for {self.name!r} from the transform"
        return "remove of" + f" and add a statement for {self.name!r}" * (self.name not in transform.statements)

    def _column_problems(self, parent: DeclaredSink) -> Iterator[str]:
        available = {column.name: column for column in parent.needed}
        for column in self.needed:
            source = available.get(column.name)
            if source is None:
                yield f"which has no column {column.name!r}. Add it there, or use {', '.join(available)}"
            elif source.type != column.type:
                yield f"where {column.name!r} is {source.type} and not {column.type}. Use the same type"
            elif source.nullable and not column.nullable:
                yield f"where {column.name!r} can be null. Declare it not null in both sinks or in neither"

    def columns_of(self, part: str) -> tuple[Column, ...]:
        """The declared columns of `key` or one of `PARTS`."""
        ddl = getattr(self, part)
        return parse_columns(ddl) if ddl else ()

    @property
    def aggregates(self) -> dict[str, tuple[Column, str]]:
        """The input column and the function of each measure but the row count, by name."""
        pairs = [(column, part) for part in PARTS for column in self.columns_of(part)]
        if not self.derived_from:
            # The averages of deltas can be merged only with their sums and counts.
            pairs += [(column, part) for column in self.columns_of("avg") for part in ("sum", "count")]
        return {f"{column.name}_{part}": (column, part) for column, part in pairs}

    def names_of(self, *parts: str) -> list[str]:
        """Name the measures with these functions."""
        return [name for name, (_, part) in self.aggregates.items() if part in parts]

    @property
    def counts(self) -> list[str]:
        """The measures that are 0, and not null, without rows."""
        return [*self.names_of("count", "distinct"), *([self.count] if self.count else [])]

    @property
    def named(self) -> list[str]:
        return [*super().named, *([self.count] if self.count else [])]

    def stored_as(self, new: str, old: str) -> dict[str, str]:
        measures = {name: f"{old}_{part}" for name, (column, part) in self.aggregates.items() if column.name == new}
        return measures | ({new: old} if new in (*self.key_names, self.count) else {})

    @property
    def key_columns(self) -> tuple[Column, ...]:
        return self.columns_of("key") or (ALL,)

    @property
    def measures(self) -> list[str]:
        """The names of the folded columns in the table."""
        return [*self.aggregates, *([self.count] if self.count else [])]

    @property
    def needed(self) -> tuple[Column, ...]:
        # A key of which a sum is taken too is one column of the transform's; not null where either says so.
        found: dict[str, Column] = {}
        for column in (c for part in ("key", *PARTS) for c in self.columns_of(part)):
            found.setdefault(column.name, column)
        return tuple(found.values())

    @property
    def written(self) -> tuple[Column, ...]:
        return (
            *self.columns_of("key"),
            *(Column(name, _result_type(*aggregate)) for name, aggregate in self.aggregates.items()),
            *([Column(self.count, BIGINT)] if self.count else []),
            *([] if self.key else [ALL]),
        )

    @property
    def state(self) -> tuple[Column, ...]:
        return self.written

    @property
    def meaning(self) -> dict[str, object]:
        return {**super().meaning, "measures": {name: self._part(name) for name in self.measures}}

    @property
    def described(self) -> str:
        return f"{f'per `{self.key}`' if self.key else 'in total'}: {', '.join(f'`{name}`' for name in self.measures)}"

    def combine(self, rows: pa.Table) -> pa.Table:
        """One row a key: exact sums, of which TransformError says where one does not fit its column."""
        import pyarrow as pa

        from ratchet.sinks import combine

        if not self.key:
            rows = rows.append_column(ALL.name, pa.repeat(True, rows.num_rows))
        measures = [(column.name, part, name) for name, (column, part) in self.aggregates.items()]
        average = partial(averages.in_python, trim=not self.derived_from)
        return combine.accumulated(rows, self.name, self.written, self.key_names, measures, self.count, average)

    def uncombined(self, rows: pa.Table) -> pa.Table:
        import pyarrow as pa

        from ratchet.sinks.encoding.forms import written_type
        from ratchet.values.arrow import repeated

        values, counts = [rows[c.name] for c in self.columns_of("key")], self.counts
        values += [rows[c.name].is_valid() if n in counts else rows[c.name] for n, (c, _) in self.aggregates.items()]
        values += [repeated(1, pa.int64(), rows.num_rows)] if self.count else []
        values += [] if self.key else [pa.repeat(True, rows.num_rows)]
        state = {c.name: v.cast(written_type(c.type), safe=False) for c, v in zip(self.written, values, strict=True)}
        return pa.table({**state, **{c.name: rows[c.name] for c in POSITION}})

    def reduced(self, deltas: FromClause, names: Sequence[str]) -> sa.Select:
        keys = [deltas.c[n] for n in self.key_names]
        measures = [n for n in names if n not in self.key_names]
        wholes = [cast(self.merge_measure(deltas.c[m]), deltas.c[m].type).label(m) for m in measures]
        return select(*keys, *wholes, func.max(deltas.c._txid).label(TXID.name)).group_by(*keys)

    def merge_measure(self, measure: sa.ColumnElement) -> sa.ColumnElement:
        """Return the aggregate that merges a measure's column. An average's table must have its sum and count."""
        part = self._part(measure.name)
        if part == "avg":
            return _average(measure.name, lambda name: func.sum(measure.table.c[name]))
        return getattr(func, part if part in ("min", "max") else "sum")(measure)

    def replace(self, conn: Connection, of: Delta, head: int) -> Touched:
        subtotals.discard(conn, self.delta, of.txid, of.last_txid)
        return super().replace(conn, of, head)

    def merge(self, conn: Connection, after: int, until: int) -> int:
        subtotals.discard(conn, self.delta, 0, until)
        return super().merge(conn, after, until)

    def _fold_up_to(
        self, conn: Connection, of: Delta, folded: Table, wanted: Table, same_key: sa.ColumnElement[bool], head: int
    ) -> None:
        if head < subtotals.MIN_HEAD:
            super()._fold_up_to(conn, of, folded, wanted, same_key, head)
        else:
            subtotals.recompute(conn, self, folded, wanted, same_key, of.txid, head)

    def verify_state(self, conn: Connection, since: int, head: int) -> Check:
        check, faults = super().verify_state(conn, since, head), Faults()
        if head >= subtotals.MIN_HEAD:
            make_room(conn)
            for first, last in subtotals.damaged(conn, self, since, head):
                faults.add(
                    f"the cached subtotals of transactions {first} to {last} differ from their deltas. Replay one of "
                    "these transactions to discard them"
                )
        return Check(check.what, check.checked, (*check.faults, *faults.lines))

    def _part(self, measure: str) -> str:
        """Return a measure's function, also if the spec no longer has it. The row count is a sum of ones."""
        ending = measure.rpartition("_")[2]
        return ending if measure != self.count and ending in (*PARTS, "count") else "sum"

    def _update(self, new: sa.ColumnCollection, of: Delta) -> Update:
        into = self.target
        changed = {m: _join(self._part(m), into.c[m], new[m]) for m in self.measures}
        changed |= {name: _average(name, changed.__getitem__) for name in self.names_of("avg")}
        return Update({**changed, TXID.name: new._txid})


def _result_type(column: Column, part: str) -> Type:
    """A sum needs room: bigint for integers, 38 digits for decimals; what does not fit raises, never wraps."""
    if part == "sum" and isinstance(column.type, Decimal):
        return Decimal(38, column.type.scale)
    return {"min": column.type, "max": column.type, "avg": DOUBLE}.get(part, BIGINT)


def _average(name: str, merged: Callable[[str], sa.ColumnElement]) -> sa.ColumnElement:
    # Fingerprints include the averages, so a widened scale must not change them.
    stem = name.removesuffix("avg")
    return averages.in_sql(merged(f"{stem}sum"), merged(f"{stem}count"), trim=True)


def _join(part: str, old: sa.ColumnElement, new: sa.ColumnElement) -> sa.ColumnElement:
    """State ⊕ delta; a null is a measure without values, and does not count."""
    if part == "min":
        return func.least(old, new)
    if part == "max":
        return func.greatest(old, new)
    return func.coalesce(old + new, old, new)
