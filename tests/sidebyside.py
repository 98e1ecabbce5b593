"""Distribution of tests over processes, and over the parts of `make test-all PART=i/n`."""

from __future__ import annotations

import fcntl
import re
from argparse import ArgumentTypeError
from collections import Counter
from collections.abc import Callable, Generator, Iterable, Mapping

import pytest
import pytest_timeout
from xdist.scheduler import LoadScopeScheduling
from xdist.workermanage import WorkerController

from .durations import expected_seconds, module_of
from .tiers import tier_of
from .until import DEADLINE_FACTOR

FAULTS, ACCEPTANCE, SPARK = "tests/proof/faults", "tests/acceptance", "tests/spark"
SHARED_SERVERS = (
    FAULTS,
    *(f"{ACCEPTANCE}/{name}" for name in ("backfill", "history")),
    ACCEPTANCE,
    SPARK,
    "tests/page",
    "tests/adoption",
    "tests/upgrade",
    *(f"tests/platforms/{name}" for name in ("aws", "clusters", "kafka_logins", "stores")),
)
"""Packages whose modules share an expensive set-up, and therefore one process. The first match applies."""
OWN_SERVERS = tuple(
    f"{ACCEPTANCE}/test_{name}.py" for name in ("db_clean", "guide", "lake_upkeep", "server", "tutorial")
)
"""Modules of those packages that do not use the shared servers."""
SHARES = {ACCEPTANCE: 2, SPARK: 3}
"""Packages that are too long for one part, and how many parts share them. Each starts the servers again."""


def group_of(nodeid: str) -> str:
    """Return the package or module whose tests run in the same process as this one."""
    if module_of(nodeid) in OWN_SERVERS:
        return module_of(nodeid)
    return next((package for package in SHARED_SERVERS if nodeid.startswith(f"{package}/")), module_of(nodeid))


def expected_durations(items: Iterable[pytest.Item]) -> dict[str, float]:
    return {item.nodeid: expected_seconds(item.nodeid, tier_of(item)) for item in items}


def split(seconds: Mapping[str, float], count: int) -> list[list[str]]:
    """Divide tests into `count` parts of similar duration. The order of `seconds` does not affect the result."""

    def cost(nodeids: list[str]) -> float:
        return sum(map(seconds.__getitem__, nodeids))

    def fill(parts: list[list[str]], groups: Iterable[list[str]]) -> None:
        """Add each group, longest first, to the part that is shortest so far."""
        costs = [cost(part) for part in parts]
        for group in sorted(groups, key=cost, reverse=True):
            shortest = costs.index(min(costs))
            parts[shortest] += group
            costs[shortest] += cost(group)

    groups = grouped(sorted(seconds), group_of)
    # Fault tests mostly wait, so every part gets some to run beside the tests that need the processors.
    faults = groups.pop(FAULTS, [])
    parts = [faults[index::count] for index in range(count)]
    for package, number in SHARES.items():
        fill(sorted(parts, key=cost)[:number], grouped(groups.pop(package, []), module_of).values())
    fill(parts, groups.values())
    return parts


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


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector: pytest.Collector) -> Generator[None, object, object]:
    """Import a module in one process at a time, so that only the first rewrites and compiles its assertions."""
    if not isinstance(collector, pytest.Module):
        return (yield)
    with collector.path.open() as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        return (yield)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_teardown(item: pytest.Item, nextitem: pytest.Item | None) -> None:
    """Stop a package's servers after its group. pytest would keep them while its subpackages run on their own."""
    if nextitem and group_of(item.nodeid) == ACCEPTANCE != group_of(nextitem.nodeid):
        item.session._setupstate.teardown_exact(item.session)


def pytest_timeout_set_timer(item: pytest.Item, settings: pytest_timeout.Settings) -> bool:
    return pytest_timeout.pytest_timeout_set_timer(item, settings._replace(timeout=settings.timeout * DEADLINE_FACTOR))


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Select the part, and start the longest groups first so that all processes end together."""
    seconds = expected_durations(items)
    if part := config.getoption("part"):
        number, count = part
        selected = set(split(seconds, count)[number - 1])
        config.hook.pytest_deselected(items=[item for item in items if item.nodeid not in selected])
        items[:] = [item for item in items if item.nodeid in selected]
    costs: Counter[str] = Counter()
    for item in items:
        costs[group_of(item.nodeid)] += seconds[item.nodeid]
    items.sort(key=lambda item: (-costs[group_of(item.nodeid)], group_of(item.nodeid)))


def grouped(nodeids: Iterable[str], key: Callable[[str], str]) -> dict[str, list[str]]:
    groups: dict[str, list[str]] = {}
    for nodeid in nodeids:
        groups.setdefault(key(nodeid), []).append(nodeid)
    return groups
