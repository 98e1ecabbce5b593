"""Unpickles a function in a Spark worker, which imports the user's modules without having a session."""

from __future__ import annotations

import os
import pickle
from collections.abc import Callable
from dataclasses import dataclass

from ratchet.spec.reference import needs_spark
from ratchet.spec.udfs import defer_udfs

CONNECT_MODE = "SPARK_CONNECT_MODE_ENABLED"


@dataclass(frozen=True)
class Call:
    """Unpickles as the function's result."""

    function: Callable[..., object]
    arguments: tuple[object, ...]

    def __reduce__(self) -> tuple[Callable[..., object], tuple[object, ...]]:
        return self.function, self.arguments


def load_function(command: bytes) -> object:
    defer_udfs()
    try:
        return pickle.loads(command)
    except Exception as error:
        if not needs_spark(error) or CONNECT_MODE in os.environ:
            raise
    # The Connect client builds module-level column expressions without a JVM.
    os.environ[CONNECT_MODE] = "1"
    try:
        return pickle.loads(command)
    finally:
        del os.environ[CONNECT_MODE]
