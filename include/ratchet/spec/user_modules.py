"""Imports the user's own modules afresh, so that nothing they have computed or cached outlives a job."""

from __future__ import annotations

import sys
from collections.abc import Collection, Generator, Iterable
from contextlib import contextmanager
from threading import RLock
from types import ModuleType

from ratchet.spec import code

IMPORTING = RLock()
"""Held while ratchet imports the user's modules or exchanges them."""


def own_packages(modules: Iterable[str]) -> frozenset[str]:
    """Return the top-level packages of these modules, and those of their imports that are not installed."""
    return frozenset(name.partition(".")[0] for module in modules for name in code.local_modules(module))


def forget(packages: Collection[str]) -> dict[str, ModuleType]:
    """Remove the packages' modules from `sys.modules`, and return them."""
    with IMPORTING:
        return {name: sys.modules.pop(name) for name in [*sys.modules] if name.partition(".")[0] in packages}


@contextmanager
def fresh_modules(packages: Collection[str]) -> Generator[dict[str, ModuleType]]:
    """Let the block import the packages again, and provide the loaded modules, which are restored afterwards."""
    loaded = forget(packages)
    try:
        yield loaded
    finally:
        with IMPORTING:
            forget(packages)
            sys.modules.update(loaded)
