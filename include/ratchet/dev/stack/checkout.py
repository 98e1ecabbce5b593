"""The project directory in which the embedded servers keep their jars and data."""

from __future__ import annotations

from pathlib import Path

from ratchet.spec import project

PACKAGE = Path(__file__).resolve().parents[2]
IS_CHECKOUT = PACKAGE.parent.name == "include"
"""Whether ratchet runs from its source tree rather than from an installed wheel."""
CHECKOUT = PACKAGE.parents[1] if IS_CHECKOUT else project.root()
"""The source tree or, for an installed wheel, the user's project."""
SOURCES = CHECKOUT if IS_CHECKOUT else CHECKOUT / "dags"
"""The folder from which Spark's workers import transforms."""
