"""Redacts record values from errors inside Spark tasks, because Spark logs whatever a task raises."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import wraps
from typing import Any

import pyarrow as pa

from ratchet.values.withheld import kept_out

Task = Callable[[Any, Iterator[pa.RecordBatch]], Iterator[pa.RecordBatch]]
"""The `__call__` method of a task object that has a `private` attribute."""


def withholding(task: Task) -> Task:
    """Decorate a task so that its errors contain no record values if the pipeline is private."""

    @wraps(task)
    def call(self: Any, batches: Iterator[pa.RecordBatch]) -> Iterator[pa.RecordBatch]:
        with kept_out(self.private):
            yield from task(self, batches)

    return call
