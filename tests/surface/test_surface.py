"""The current code offers everything that the snapshot records."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.upgrade.releases import CHECKOUT, FORMAT_2, extract, python

from .facts import incompatibilities, read
from .paths import PATHS
from .sections import SECTIONS, file_of

DESCRIBE = """
import sys
from pathlib import Path
from tests.surface import facts, sections

for name, section in sections.SECTIONS.items():
    facts.extend(Path(sys.argv[1], name), section())
"""


def describe(tree: Path, into: Path) -> Path:
    """Write a source tree's surface. A separate process keeps Airflow's configuration out of the other tests."""
    python(tree, "-c", DESCRIBE, into, AIRFLOW_HOME=str(into / "airflow"))
    return into


def test_nothing_public_was_removed_or_restricted(tmp_path: Path) -> None:
    current = describe(CHECKOUT, tmp_path)
    problems = [line for name in SECTIONS for line in incompatibilities(read(file_of(name)), read(current / name))]
    assert not problems, "\n".join(["Incompatible changes (see docs/reference/compatibility.md):", *problems])
    assert set(PATHS) <= read(current / "imports").keys()


@pytest.mark.all
def test_snapshot_contains_the_whole_release(tmp_path: Path) -> None:
    release = extract(FORMAT_2, tmp_path / "release", "include", "tests")
    # The release's conformance suites are part of its surface, but today's code describes it.
    (release / "tests/surface").symlink_to(CHECKOUT / "tests/surface")
    # Airflow loads the installed distribution's entry point, which the release did not have.
    (release / "include/ratchet/airflow/provider.py").symlink_to(CHECKOUT / "include/ratchet/airflow/provider.py")
    released = describe(release, tmp_path)
    for name in SECTIONS:
        assert list(incompatibilities(read(released / name), read(file_of(name)))) == []
