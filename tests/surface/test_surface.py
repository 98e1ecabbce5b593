"""The current code offers everything that the snapshot records."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from tests.upgrade.releases import CHECKOUT, FORMAT_1, FORMAT_4, RELEASES, extract, python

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

NOT_PROMISED = {
    FORMAT_1: (
        # It was internal until version 0.1.0.
        "ratchet.spark.slice:run_slice:",
        # That position has another name, and specs= still works.
        "ratchet.airflow.maintenance:maintenance_dag: no longer takes specs at 0",
        # The annotation is now its base class.
        "Topic.value: no longer accepts Json",
    ),
    # The release built an invalid URL.
    FORMAT_4: ("iceberg {'host': 'sqlite:",),
}
"""The differences from a release that break no program."""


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
@pytest.mark.parametrize("commit", RELEASES)
def test_snapshot_contains_the_whole_release(tmp_path: Path, commit: str) -> None:
    release = extract(commit, tmp_path / "release", "include", "tests")
    # The release's conformance suites are part of its surface, but today's code describes it.
    shutil.copytree(CHECKOUT / "tests/surface", release / "tests/surface", dirs_exist_ok=True)
    # Airflow loads the installed distribution's entry point, which the first releases did not have.
    if not (provider := release / "include/ratchet/airflow/provider.py").exists():
        provider.symlink_to(CHECKOUT / "include/ratchet/airflow/provider.py")
    released = describe(release, tmp_path)
    problems = [line for name in SECTIONS for line in incompatibilities(read(released / name), read(file_of(name)))]
    assert [line for line in problems if not line.startswith(NOT_PROMISED.get(commit, ()))] == []
