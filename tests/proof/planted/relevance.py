"""Order test files so that the one most likely to find an injected bug runs first."""

from __future__ import annotations

import math
import re
from collections import Counter
from pathlib import Path

from tests.proof.planted.plant import Plant


def by_relevance(plant: Plant, root: Path, files: list[str]) -> list[str]:
    """Return the files, or pytest node ids, ordered by the words their test names share with the bug.

    A word counts for more the fewer tests have it. The order affects only how soon a bug is found.
    """
    wanted = _words(" ".join([plant.name, *(Path(change.file).stem for change in plant.changes)]))
    tests = {file: _tests(root / file.partition("::")[0]) for file in files}
    frequency = Counter(word for names in tests.values() for words in names for word in words)
    total = sum(map(len, tests.values()))

    def best(file: str) -> float:
        scores = (sum(math.log(total / frequency[word]) for word in words & wanted) for words in tests[file])
        return max(scores, default=0.0)

    return sorted(files, key=best, reverse=True)


def _tests(file: Path) -> list[set[str]]:
    return [_words(f"{file.stem} {name}") for name in re.findall(r"def test_(\w+)", file.read_text())]


def _words(text: str) -> set[str]:
    """Return the words of a text, shortened so that most inflections of a word are equal."""
    return {word.removesuffix("s")[:5] for word in re.findall(r"[a-z]+", text.lower())}
