"""Collects the reasons why a migration is refused, so that one dry run lists them all."""

from __future__ import annotations

from collections.abc import Generator, Iterable
from contextlib import contextmanager

from ratchet.errors import NotMigrated


class Obstacles(NotMigrated):
    """Independent problems, each with its own remedy."""

    def __init__(self, problems: Iterable[str]) -> None:
        self.problems = list(problems)
        super().__init__(" ".join(f"{each.removesuffix('.')}." for each in self.problems))


def refuse(problems: Iterable[str]) -> None:
    """Raise NotMigrated if there are any problems."""
    if distinct := list(dict.fromkeys(problems)):
        raise Obstacles(distinct) if len(distinct) > 1 else NotMigrated(distinct[0])


def problems_of(error: object) -> list[str]:
    return error.problems if isinstance(error, Obstacles) else str(error).splitlines()[:1]


@contextmanager
def collected(problems: list[str]) -> Generator[None]:
    """Add the block's refusal to `problems` instead of raising it."""
    try:
        yield
    except NotMigrated as error:
        problems += problems_of(error)
