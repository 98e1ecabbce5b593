"""Maps each generated documentation file to the function that renders it."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path

from ratchet import error_catalog
from ratchet.commands import json_schemas
from ratchet.reference import commands, fields, json_output
from ratchet.telemetry import measures

DOCS = Path(__file__).resolve().parents[3] / "docs"
PAGES: Mapping[str, Callable[[], str]] = {
    "reference/commands.md": commands.document,
    "reference/spec.md": fields.document,
    "reference/errors.md": error_catalog.document,
    "reference/metrics.md": measures.document,
    **{f"schemas/{command}.json": partial(json_output.document, command) for command in sorted(json_schemas.answers())},
}
