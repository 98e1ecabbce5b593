"""Restores the row checks that the ledger stores with a transaction."""

from __future__ import annotations

from collections.abc import Mapping
from importlib import import_module
from pathlib import Path
from typing import Any

from ratchet.checks.rule import Rule
from ratchet.errors import SpecError


def restore_rule(stored: Mapping[str, Any]) -> Rule:
    """Restore a rule, even if its destination has since been removed from the spec."""
    try:
        return Rule.from_json(stored)
    except SpecError:
        # Importing a module registers its rules.
        for module in Path(__file__).parent.glob("*/limits.py"):
            import_module(f"{__package__}.{module.parent.name}.limits")
    return Rule.from_json(stored)
