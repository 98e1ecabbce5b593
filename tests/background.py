"""Repetition of a step in a thread while a test does something else."""

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from threading import Event


@contextmanager
def repeating(step: Callable[[], object], seconds: float) -> Iterator[None]:
    """Call `step` after every pause of `seconds` during the block. Its error is raised when the block ends."""
    stopped = Event()

    def repeat() -> None:
        while not stopped.wait(seconds):
            step()

    with ThreadPoolExecutor(1) as pool:
        future = pool.submit(repeat)
        try:
            yield
        finally:
            stopped.set()
    future.result()
