"""The stored result of each step, and the hash of the source on which it ran."""

from __future__ import annotations

import json
import subprocess
import tomllib
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from hashlib import sha256
from pathlib import Path

# These change while tests run, so they are outside `tests`: a preview fails if its transform's package changes.
FILE = ".ci/release/results.json"
JOURNAL = ".ci/release/journal.json"
RETRY_VARIABLE = "RATCHET_RELEASE_RETRY"
PRODUCT = ("include", "dags", "jobs", "plugins", "requirements.txt")


@dataclass(frozen=True)
class Result:
    source: str
    commit: str
    version: str
    command: str
    passed: bool
    seconds: int
    """The sum of all attempts, because an attempt may resume an earlier one."""
    failed_attempts: int
    """Including this attempt."""
    figures: dict[str, int]
    failures: list[str]
    unexercised: list[str]
    """The cases that the step reports it never reached. Another step of its check must reach them."""
    is_interrupted: bool = False

    @property
    def failed(self) -> bool:
        return not self.passed and not self.is_interrupted


Results = dict[str, Result]
"""The newest result of each step, by `check/step`."""


def git(root: Path, *arguments: str) -> str:
    return subprocess.check_output(["git", *arguments], cwd=root, text=True)


def source_hash(root: Path, *more: str) -> str:
    """Hash the working tree's product, lock and `more` paths, apart from the files that git ignores."""
    names = git(root, "ls-files", "-z", "--cached", "--others", "--exclude-standard", "--", *PRODUCT, *more)
    digest = sha256()
    for name in sorted(set(names.split("\0"))):
        if (root / name).is_file():
            digest.update(name.encode() + b"\0" + sha256((root / name).read_bytes()).digest())
    return digest.hexdigest()[:12]


def project_version(root: Path) -> str:
    return tomllib.loads((root / "pyproject.toml").read_text())["project"]["version"]


def load(root: Path) -> Results:
    """Return this version's results. Those of another version do not count."""
    stored = json.loads((root / FILE).read_text()) if (root / FILE).exists() else {}
    version = project_version(root)
    return {name: Result(**values) for name, values in stored.items() if values["version"] == version}


def save(root: Path, results: Results) -> None:
    write_entries(root / FILE, {name: asdict(result) for name, result in results.items()})


def write_entries(path: Path, entries: Mapping[str, object]) -> None:
    """Replace a JSON file atomically, with one line for each entry."""
    lines = (f"{json.dumps(name)}: {json.dumps(entries[name])}" for name in sorted(entries))
    temporary = path.with_suffix(".new")
    temporary.write_text("{\n" + ",\n".join(lines) + "\n}\n")
    temporary.replace(path)
