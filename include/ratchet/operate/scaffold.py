"""Generates spec and transform modules for `ratchet init`, and infers columns from sample JSON records."""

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

SAMPLE_SIZE = 100
"""The number of offsets to sample per partition."""
SINKS = ("append", "upsert", "accumulate")


@dataclass(frozen=True)
class Draft:
    """The user's choices. `columns`, `key` and `total` are declarations such as `id bigint, at timestamp`."""

    name: str
    topic: str
    columns: str
    sink: str
    key: str | None = None
    total: str | None = None
    """The columns that an Accumulate sums."""
    order: str | None = None
    """The column that determines a key's latest row in an Upsert."""
    has_transform: bool = False
    format: str = "Json"
    """The format of the values."""
    format_arguments: Mapping[str, object] = field(default_factory=dict[str, object])
    """Additional keyword arguments for the format."""
    notes: tuple[str, ...] = ()
    """Notes about the columns, written into the spec as comments."""
    jobs: str = "jobs"
    """The package of the transform."""

    def spec(self) -> str:
        """Return the source code of the spec module."""
        kind = self.sink.capitalize()
        transform = [f'    transform="{self.jobs}.{self.name}:transform",'] if self.has_transform else []
        arguments = "".join(f", {name}={_literal(value)}" for name, value in self.format_arguments.items())
        imports, columns, key = {self.format, "Pipeline", "Topic", kind}, self.columns, ""
        if self.format == "Debezium" and self.key and not self.order:
            # Change events are ordered by Kafka, so the key's columns come from the Kafka key.
            names = {column.name for column in parse_columns(self.key)}
            columns = ", ".join(str(column) for column in parse_columns(columns) if column.name not in names)
            key = f", key=KafkaConnect({_literal(self.key)})"
            imports.add("KafkaConnect")
        lines = [
            f"from ratchet import {', '.join(sorted(imports))}",
            "",
            *(f"# {_printable(note)}" for note in self.notes),
            "PIPELINE = Pipeline(",
            f"    name={_literal(self.name)},",
            f"    source=Topic({_literal(self.topic)}{key}, value={self.format}({_literal(columns)}{arguments})),",
            *transform,
            f"    sinks=[{kind}({_literal(self.name)}, {self._sink_arguments()})],",
            '    on_bad_row="dead_letter",',
            ")",
        ]
        return "\n".join(lines) + "\n"

    def _sink_arguments(self) -> str:
        columns = parse_columns(self.columns)
        if self.sink == "append":
            return f"columns={_literal(_sink_columns(columns))}"
        if not self.key:
            raise SettingsError(f"{self.sink} needs --key, such as --key 'id bigint'")
        own_key = ", ".join(str(replace(column, origin=None)) for column in parse_columns(self.key))
        key = f"key={_literal(own_key)}"
        if self.sink == "accumulate":
            total = f"sum={_literal(self.total)}, " if self.total else ""
            return f'{key}, {total}count="records"'
        names = {column.name for column in parse_columns(self.key)}
        rest = _sink_columns(c for c in columns if c.name not in names)
        return f"{key}, columns={_literal(rest)}" + (f", order={_literal(self.order)}" if self.order else "")

    def transform(self) -> str:
        """Return the source code of a pass-through transform."""
        return (
            "import pyarrow as pa\n\n\n"
            f"def transform({self.name}: pa.Table) -> dict[str, pa.Table]:\n"
            f'    """Turn records into sink rows. Try it with `ratchet preview {self.name}`."""\n'
            f'    return {{"{self.name}": {self.name}}}\n'
        )

    def check(self) -> Pipeline:
        """Evaluate the spec and return its pipeline. Raises SpecError or SettingsError if it is invalid."""
        namespace: dict[str, Any] = {}
        exec(compile(self.spec(), f"{self.name}.py", "exec"), namespace)  # noqa: S102
        return namespace["PIPELINE"]


def write(files: Mapping[Path, str]) -> None:
    """Write the files. Raises SettingsError before writing anything if one already exists."""
    existing = [str(path) for path in files if path.exists()]
    if existing:
        raise SettingsError(f"{', '.join(existing)} already exists, so nothing was written. Choose another name.")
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


def infer_columns(values: Iterable[bytes | None]) -> str:
    """Infer columns from JSON objects, in field order. Raises SpecError if no value has a usable field."""
    seen: dict[str, list[object]] = {}
    for value in values:
        try:
            document = json.loads(value or b"", parse_float=Decimal)
        except (ValueError, RecursionError):
            continue
        if isinstance(document, dict):
            for field_name, sample in cast("dict[str, object]", document).items():
                seen.setdefault(field_name, []).append(sample)
    columns: dict[str, str] = {}
    for field_name, sample in seen.items():
        name = column_name(field_name)
        origin = "" if name == field_name else f" from {quoted(field_name)}"
        if name is not None:
            columns.setdefault(name, f"{name} {_infer_type([item for item in sample if item is not None])}{origin}")
    if not columns:
        raise SpecError("none of the sampled values is a JSON object with fields. Specify the columns with --columns.")
    return ", ".join(columns.values())


def _infer_type(values: list[object]) -> str:
    if values and all(isinstance(value, bool) for value in values):
        return "boolean"
    if values and all(isinstance(value, int) and not isinstance(value, bool) for value in values):
        return "bigint"
    if values and all(isinstance(value, int | Decimal) and not isinstance(value, bool) for value in values):
        scales = [-int(value.as_tuple().exponent) for value in values if isinstance(value, Decimal)]
        # Later records may have more decimals than the sample, and a column cannot be widened.
        return f"decimal(38,{min(max([*scales, 9]), 18)})"
    if values and all(isinstance(value, str) for value in values):
        return "timestamp" if all(_is_timestamp(str(value)) for value in values) else "string"
    return "json" if any(isinstance(value, dict | list) for value in values) else "string"


def _is_timestamp(text: str) -> bool:
    try:
        return "T" in text and datetime.fromisoformat(text).tzinfo is not None
    except ValueError:
        return False


def _sink_columns(columns: Iterable[Column]) -> str:
    """Declare sink columns with only the names and types of the source columns."""
    return ", ".join(f"{column.name} {column.type}" for column in columns)


def _literal(value: object) -> str:
    """Format a value as a literal for the generated module."""
    return json.dumps(value, ensure_ascii=False)


def _printable(text: str) -> str:
    """Escape control characters, so that a name from a schema cannot break out of a one-line comment."""
    return "".join(c if c.isprintable() else c.encode("unicode_escape").decode() for c in text)
