"""A draft of a pipeline: columns that the first records of a topic suggest, and the files of spec and transform."""

from __future__ import annotations

import importlib
import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from datetime import datetime
from decimal import Decimal
from pathlib import Path
from typing import Any, cast

from ratchet.errors import SettingsError, SpecError
from ratchet.formats.registry.inference import column_name
from ratchet.spec.columns import Column, parse_columns
from ratchet.spec.pipeline import Pipeline
from ratchet.spec.types import quoted

LOOK = 100
"""So many values are looked at."""
SINKS = ("append", "upsert", "accumulate")


@dataclass(frozen=True)
class Draft:
    """What a person has chosen; `columns`, `key` and `total` are declarations such as `id bigint, at timestamp`."""

    name: str
    topic: str
    columns: str
    sink: str
    key: str | None = None
    total: str | None = None
    """What an Accumulate sums."""
    order: str | None = None
    """The column by which an Upsert tells the last row of a key."""
    has_transform: bool = False
    format: str = "Json"
    """The format of the values."""
    given: Mapping[str, object] = field(default_factory=dict[str, object])
    """What else the format is given, by its fields."""
    notes: tuple[str, ...] = ()
    """What a reader of the spec should know of its columns."""
    jobs: str = "jobs"
    """The package of the transform."""

    def spec(self) -> str:
        """The module of the spec."""
        kind = self.sink.capitalize()
        transform = [f'    transform="{self.jobs}.{self.name}:transform",'] if self.has_transform else []
        given = "".join(f", {name}={_text(value)}" for name, value in self.given.items())
        imports, columns, key = {self.format, "Pipeline", "Topic", kind}, self.columns, ""
        if self.format == "Debezium" and self.key and not self.order:
            # Change events are ordered by Kafka, so the key's columns come from the Kafka key.
            names = {column.name for column in parse_columns(self.key)}
            columns = ", ".join(str(column) for column in parse_columns(columns) if column.name not in names)
            key = f", key=KafkaConnect({_text(self.key)})"
            imports.add("KafkaConnect")
        lines = [
            f"from ratchet import {', '.join(sorted(imports))}",
            "",
            *(f"# {_printable(note)}" for note in self.notes),
            "PIPELINE = Pipeline(",
            f"    name={_text(self.name)},",
            f"    source=Topic({_text(self.topic)}{key}, value={self.format}({_text(columns)}{given})),",
            *transform,
            f"    sinks=[{kind}({_text(self.name)}, {self._given()})],",
            '    on_bad_row="dead_letter",',
            ")",
        ]
        return "\n".join(lines) + "\n"

    def _given(self) -> str:
        columns = parse_columns(self.columns)
        if self.sink == "append":
            return f"columns={_text(_declared(columns))}"
        if not self.key:
            raise SettingsError(f"{self.sink} needs --key, such as --key 'id bigint'")
        own_key = ", ".join(str(replace(column, origin=None)) for column in parse_columns(self.key))
        key = f"key={_text(own_key)}"
        if self.sink == "accumulate":
            total = f"sum={_text(self.total)}, " if self.total else ""
            return f'{key}, {total}count="records"'
        names = {column.name for column in parse_columns(self.key)}
        rest = _declared(c for c in columns if c.name not in names)
        return f"{key}, columns={_text(rest)}" + (f", order={_text(self.order)}" if self.order else "")

    def transform(self) -> str:
        """The module of a transform that passes every record on."""
        return (
            "import pyarrow as pa\n\n\n"
            f"def transform({self.name}: pa.Table) -> dict[str, pa.Table]:\n"
            f'    """What becomes of each record; `ratchet preview {self.name}` shows it."""\n'
            f'    return {{"{self.name}": {self.name}}}\n'
        )

    def check(self) -> Pipeline:
        """The pipeline, if the spec is valid; SpecError or SettingsError where not."""
        said: dict[str, Any] = {}
        exec(compile(self.spec(), f"{self.name}.py", "exec"), said)  # noqa: S102
        return said["PIPELINE"]


def write(files: Mapping[Path, str]) -> None:
    """Write all of them, or none where one is there already."""
    there = [str(path) for path in files if path.exists()]
    if there:
        raise SettingsError(f"{', '.join(there)} is there already; nothing was written; choose another name")
    for path, text in files.items():
        try:
            path.parent.mkdir(parents=True, exist_ok=True)
            with path.open("x", encoding="utf-8") as file:
                file.write(text)
        except OSError as error:
            raise SettingsError(
                f"{path} could not be written: {error.strerror}. Check the folder's permissions."
            ) from None
    importlib.invalidate_caches()


def suggested(values: Iterable[bytes | None]) -> str:
    """Columns for the fields that JSON objects have, in their order; SpecError where no value is one."""
    seen: dict[str, list[object]] = {}
    for value in values:
        try:
            found = json.loads(value or b"", parse_float=Decimal)
        except (ValueError, RecursionError):
            continue
        if isinstance(found, dict):
            for named, said in cast("dict[str, object]", found).items():
                seen.setdefault(named, []).append(said)
    columns: dict[str, str] = {}
    for named, said in seen.items():
        name = column_name(named)
        origin = "" if name == named else f" from {quoted(named)}"
        if name is not None:
            columns.setdefault(name, f"{name} {_type([one for one in said if one is not None])}{origin}")
    if not columns:
        raise SpecError("none of the first values is a JSON object with fields; name them by --columns")
    return ", ".join(columns.values())


def _type(said: list[object]) -> str:
    if said and all(isinstance(one, bool) for one in said):
        return "boolean"
    if said and all(isinstance(one, int) and not isinstance(one, bool) for one in said):
        return "bigint"
    if said and all(isinstance(one, int | Decimal) and not isinstance(one, bool) for one in said):
        scales = [-int(one.as_tuple().exponent) for one in said if isinstance(one, Decimal)]
        return f"decimal(38,{min(max([*scales, 0]), 18)})"
    if said and all(isinstance(one, str) for one in said):
        return "timestamp" if all(_is_moment(str(one)) for one in said) else "string"
    return "json" if any(isinstance(one, dict | list) for one in said) else "string"


def _is_moment(said: str) -> bool:
    try:
        return "T" in said and datetime.fromisoformat(said).tzinfo is not None
    except ValueError:
        return False


def _declared(columns: Iterable[Column]) -> str:
    """The columns of a sink: as those of the source, wherever these come from."""
    return ", ".join(f"{column.name} {column.type}" for column in columns)


def _text(said: object) -> str:
    """A text as it stands in a module."""
    return json.dumps(said, ensure_ascii=False)


def _printable(said: str) -> str:
    """A text on one line, whatever names a schema has."""
    return "".join(c if c.isprintable() else c.encode("unicode_escape").decode() for c in said)
