"""Validates the reason that an operator gives for an action."""

from __future__ import annotations

import re

from ratchet.errors import SettingsError


def parse_reason(text: str) -> str:
    """Return the trimmed reason. Raises SettingsError if it has no words or the history cannot store it."""
    if not text.strip():
        raise SettingsError("the reason is empty. Give a reason to record in the history.")
    if re.search("[\x00\ud800-\udfff]", text):
        raise SettingsError("the reason is not valid UTF-8 or contains U+0000, so the history cannot store it")
    # A command pasted from an error message has the placeholder `--reason …`.
    if not any(character.isalnum() for character in text):
        raise SettingsError(f"the reason {text.strip()!r} has no words. Give a reason to record in the history.")
    return text.strip()
