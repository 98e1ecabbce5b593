"""Which files of the docs are made from the code, and by what."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path

from ratchet import error_catalog as explained
from ratchet.commands import json_schemas as answers
from ratchet.reference import commands, fields
from ratchet.telemetry import measures

DOCS = Path(__file__).resolve().parents[3] / "docs"
PAGES: Mapping[str, Callable[[], str]] = {
    "reference/commands.md": commands.document,
    "reference/spec.md": fields.document,
    "reference/errors.md": explained.document,
    "reference/metrics.md": measures.document,
    **{f"schemas/{command}.json": partial(answers.document, command) for command in sorted(answers.answers())},
}
