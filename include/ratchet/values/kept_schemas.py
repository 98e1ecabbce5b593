"""A schema registry's answers, as votes and the ledger hold them.

They are a mapping from `CONNECTION/SUBJECT/ID` to JSON: an object for a schema with its references, or a string with
the error for an unknown id.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import dataclass

from ratchet.errors import IncompleteRead


@dataclass(frozen=True)
class KeptSchemas:
    """A transaction's answers. `is_new` is true in the epoch that first keeps its records."""

    answers: Mapping[str, str]
    is_new: bool


def missing(error: str) -> str:
    return json.dumps(error)


def is_missing(answer: str) -> bool:
    return answer.startswith('"')


def additions(known: Mapping[str, str], new: Mapping[str, str]) -> dict[str, str]:
    """Return the answers that add to the known ones. Raises IncompleteRead if one id has two schemas."""
    result: dict[str, str] = {}
    for key, answer in new.items():
        if key not in known or (is_missing(known[key]) and not is_missing(answer)):
            result[key] = answer
        elif known[key] != answer and not is_missing(answer):
            raise IncompleteRead(
                f"the schema registry returned two different schemas for {key} during one transaction. Check the "
                "registry before the slice is retried."
            )
    return result
