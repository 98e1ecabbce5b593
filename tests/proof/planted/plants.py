"""All mistakes that are planted, by what they are made in."""

import tomllib
from pathlib import Path

from tests.proof.planted import corrections, data_plane, kept_records, line, participants, rows, totals

PLANTS = [*rows.PLANTS, *line.PLANTS, *data_plane.PLANTS, *participants.PLANTS, *totals.PLANTS, *kept_records.PLANTS]
PLANTS += corrections.PLANTS
FOUND_BY: dict[str, list[str]] = tomllib.loads(Path(__file__).with_name("found_by.toml").read_text())
"""The tests that should find each bug, by its name."""
