"""The steps that a format's `unwrap` field can name."""

from __future__ import annotations

import re

PLAIN_STEPS = ("gzip", "base64", "string", "lines", "title", "big_endian")
FRAMINGS = {
    "confluent": "0|[1-9][0-9]{0,9}",
    "glue": "[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}",
    "single_object": "[0-9a-f]{16}",
}
"""The steps that remove a schema header, each with the form of the schema id that may follow it after a colon."""
DEFAULT_LIMIT = 64 * 2**20


def check_steps(steps: tuple[str, ...]) -> tuple[str, ...]:
    """Raise ValueError for an unknown step."""
    for step in steps:
        name, colon, schema_id = step.partition(":")
        if step not in PLAIN_STEPS and name not in FRAMINGS:
            raise ValueError(f"unknown step {step!r}. Use {', '.join((*PLAIN_STEPS, *FRAMINGS))}")
        if colon and not re.fullmatch(FRAMINGS[name], schema_id):
            raise ValueError(f"invalid schema id in {step!r}. Copy the step from the reason of a dead letter")
    return steps
