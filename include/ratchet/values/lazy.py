"""A cached property for values that come from a server."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Generic, TypeVar

_T = TypeVar("_T")


class cached_property(Generic[_T]):
    """Like the one in `functools`, but without a lock.

    In Python 3.11 all instances share that lock, so a thread that waits for one pipeline's server blocks the others.
    """

    def __init__(self, compute: Callable[[Any], _T]):
        self._compute = compute

    def __get__(self, instance: object, owner: type | None = None) -> _T:
        if instance is None:
            raise AttributeError(f"{self._compute.__qualname__} needs an instance")
        value = instance.__dict__[self._compute.__name__] = self._compute(instance)
        return value
