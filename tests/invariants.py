"""Generates docs/reference/invariant-tests.md from the `invariant` markers; `make reference` runs it.

The test files are parsed instead of collected, so the page does not depend on which tests are selected.
"""

from __future__ import annotations

import ast
import re
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parents[1]
PAGE = ROOT / "docs" / "reference" / "invariant-tests.md"

_HEAD = (
    "# Tests by invariant",
    "",
    "This page lists the tests for each [protocol invariant](../protocol.md#invariants).",
    "`make reference` generates it from the `@pytest.mark.invariant` markers.",
    "[Correctness testing](../proof.md) describes the other evidence and its gaps.",
)


def marked_tests() -> dict[str, list[tuple[str, str]]]:
    """Return the file and name of each marked test, by invariant id."""
    tests = defaultdict(list)
    for path in sorted((ROOT / "tests").rglob("*.py")):
        source = path.read_text()
        if "pytest.mark.invariant" in source:
            for invariant, name in _markers(source):
                tests[invariant].append((path.relative_to(ROOT).as_posix(), name))
    return dict(tests)


def document() -> str:
    """Return the page, with each invariant worded as in the protocol."""
    tests = marked_tests()
    protocol = (ROOT / "docs" / "protocol.md").read_text()
    lines = [*_HEAD]
    for invariant, statement in re.findall(r"^\| (I\d+) \| (.*?) \|", protocol, re.MULTILINE):
        lines += ["", f"## {invariant}", "", f"{statement}.", "", "| File | Test |", "| --- | --- |"]
        lines += [f"| `{file}` | `{name}` |" for file, name in sorted(tests.get(invariant, []))]
    return "\n".join(lines) + "\n"


def _markers(source: str) -> Iterator[tuple[str, str]]:
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            for decorator in node.decorator_list:
                if isinstance(decorator, ast.Call) and ast.unparse(decorator.func) == "pytest.mark.invariant":
                    yield from ((ast.literal_eval(argument), node.name) for argument in decorator.args)


if __name__ == "__main__":
    PAGE.write_text(document())
