"""Order tests so that the one most likely to find an injected bug runs first."""

from __future__ import annotations

import ast
import math
import re
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

from tests.proof.planted.plant import Plant


def by_relevance(plant: Plant, root: Path, paths: list[str]) -> list[str]:
    """Return the node ids of the tests in these files, ordered by the words they share with the bug's name.

    A word counts for more the fewer tests have it.
    """
    wanted = _words(" ".join([plant.name, *(Path(change.file).stem for change in plant.changes)]))
    tests = {node: _words(node.rpartition("/")[2]) for path in paths for node in _nodes(root, path)}
    frequency = Counter(word for words in tests.values() for word in words)
    return sorted(tests, key=lambda node: -sum(math.log(len(tests) / frequency[w]) for w in tests[node] & wanted))


def _nodes(root: Path, path: str) -> Iterator[str]:
    if "::" in path:
        yield path
        return
    for node in ast.parse((root / path).read_text()).body:
        if isinstance(node, ast.FunctionDef | ast.ClassDef) and node.name.lower().startswith("test"):
            yield f"{path}::{node.name}"


def _words(text: str) -> set[str]:
    """Return the words of a text, shortened so that most inflections of a word are equal."""
    return {word.removesuffix("s")[:4] for word in re.findall(r"[a-z]+", text.lower())}
