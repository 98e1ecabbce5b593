"""Distribution of tests over processes, and over the parts of `make test-all PART=i/n`."""

from __future__ import annotations

import re
import tomllib
from argparse import ArgumentTypeError
from collections.abc import Callable, Iterable
from functools import cache
from pathlib import Path, PurePath

import pytest
import pytest_timeout
from xdist.scheduler import LoadScopeScheduling
from xdist.workermanage import WorkerController

from .selection import keep_only
from .until import DEADLINE_FACTOR

FAULTS, ACCEPTANCE, SPARK = "tests/proof/faults", "tests/acceptance", "tests/spark"
SHARED_SERVERS = (
    FAULTS,
    ACCEPTANCE,
    SPARK,
    "tests/page",
    "tests/adoption",
    "tests/acceptance/backfill",
    "tests/acceptance/everyday",
    "tests/acceptance/history",
    "tests/upgrade",
)
"""Packages whose modules share an expensive set-up, and therefore one process."""
OWN_SERVERS = tuple(f"{ACCEPTANCE}/test_{name}.py" for name in ("bad_rows", "guide", "server", "tutorial"))
"""Modules of those packages that do not use the shared servers."""
SHARES = {ACCEPTANCE: 2, SPARK: 3}
"""Packages that are too long for one part, and how many parts share them. Each starts the servers again."""
SECONDS: dict[str, float] = tomllib.loads(Path(__file__).with_name("costs.toml").read_text())


def module_of(nodeid: str) -> str:
    return nodeid.partition("::")[0]


def group_of(nodeid: str) -> str:
    """Return the package or module whose tests run in the same process as this one."""
    if module_of(nodeid) in OWN_SERVERS:
        return module_of(nodeid)
    return next((package for package in SHARED_SERVERS if nodeid.startswith(f"{package}/")), module_of(nodeid))


def cost(nodeids: Iterable[str]) -> float:
    """Estimate how many seconds the tests occupy a process."""
    return sum(_seconds_per_test(module_of(nodeid)) for nodeid in nodeids)


def split(nodeids: Iterable[str], count: int) -> list[list[str]]:
    """Divide tests into `count` parts of similar cost. The order of `nodeids` does not affect the result."""
    groups = grouped(sorted(nodeids), group_of)
    # Fault tests mostly wait, so every part gets some to run beside the tests that need the processors.
    faults = groups.pop(FAULTS, [])
    parts = [faults[index::count] for index in range(count)]
    for package, number in SHARES.items():
        modules = grouped(groups.pop(package, []), module_of)
        _fill(sorted(parts, key=cost)[:number], modules.values())
    return _fill(parts, groups.values())


def parse_part(text: str) -> tuple[int, int]:
    """Return i and n of `i/n`."""
    numbers = re.fullmatch(r"([0-9]+)/([0-9]+)", text)
    if not numbers or not 1 <= int(numbers[1]) <= int(numbers[2]):
        raise ArgumentTypeError(f"{text!r} is not a part. Write i/n with i from 1 to n, such as 2/6.")
    return int(numbers[1]), int(numbers[2])


class ByServers(LoadScopeScheduling):
    """Sends each group of tests to one process."""

    def _split_scope(self, nodeid: str) -> str:
        return group_of(nodeid)

    def _assign_work_unit(self, node: WorkerController) -> None:
        # A process whose first group has few tests gets a second group at once. A long one must not wait there.
        assigned = self.assigned_work[node].values()
        if assigned and not any(done for group in assigned for done in group.values()):
            self.workqueue.move_to_end(next(reversed(self.workqueue)), last=False)
        super()._assign_work_unit(node)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--part", type=parse_part, metavar="i/n", help="run part i of n")


def pytest_xdist_make_scheduler(config: pytest.Config, log: object) -> ByServers:
    return ByServers(config, log)  # pyright: ignore[reportArgumentType]


def pytest_timeout_set_timer(item: pytest.Item, settings: pytest_timeout.Settings) -> bool:
    return pytest_timeout.pytest_timeout_set_timer(item, settings._replace(timeout=settings.timeout * DEADLINE_FACTOR))


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Select the part, and start the longest groups first so that all processes end together."""
    if part := config.getoption("part"):
        number, count = part
        keep_only(config, items, set(split((item.nodeid for item in items), count)[number - 1]))
    costs = {name: cost(group) for name, group in grouped((item.nodeid for item in items), group_of).items()}
    items.sort(key=lambda item: (-costs[group_of(item.nodeid)], group_of(item.nodeid)))


@cache
def _seconds_per_test(module: str) -> float:
    path = PurePath(module.removeprefix("tests/"))
    return next(SECONDS[name] for name in map(str, (path, *path.parents)) if name in SECONDS)


def grouped(nodeids: Iterable[str], key: Callable[[str], str]) -> dict[str, list[str]]:
    groups: dict[str, list[str]] = {}
    for nodeid in nodeids:
        groups.setdefault(key(nodeid), []).append(nodeid)
    return groups


def _fill(parts: list[list[str]], groups: Iterable[list[str]]) -> list[list[str]]:
    """Add each group, longest first, to the part that is shortest so far."""
    costs = [cost(part) for part in parts]
    for group in sorted(groups, key=cost, reverse=True):
        shortest = costs.index(min(costs))
        parts[shortest] += group
        costs[shortest] += cost(group)
    return parts
