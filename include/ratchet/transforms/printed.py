"""Copies the beginning of what an Arrow transform prints, so that the driver can put it in the task log."""

from __future__ import annotations

import sys
from collections.abc import Generator
from contextlib import contextmanager, redirect_stdout
from typing import Any, TextIO, cast

from ratchet.transforms.lookups import reason_masker

MAX_CHARACTERS = 4_000


class Printed:
    """The output of one Spark task."""

    def __init__(self) -> None:
        self.text = ""

    @contextmanager
    def copying(self) -> Generator[None]:
        """Add the block's standard output. Use it inside `lookups.provided`, whose secrets it masks."""
        if len(self.text) > MAX_CHARACTERS:
            yield
            return
        parts: list[str] = []
        tee = _Tee(sys.stdout, parts)
        try:
            with redirect_stdout(cast("TextIO", tee)):
                yield
        finally:
            # A logging handler can outlive the block.
            tee.parts = None
        if parts:
            # Shortening first could leave half of a secret.
            text = (reason_masker() or str)("".join(parts))
            self.text = shortened(self.text + text).encode(errors="backslashreplace").decode()


def shortened(text: str) -> str:
    return text if len(text) <= MAX_CHARACTERS else f"{text[:MAX_CHARACTERS]}… (the rest is in Spark's log)"


class _Tee:
    def __init__(self, stream: TextIO, parts: list[str] | None):
        self._stream, self.parts = stream, parts

    def write(self, text: str) -> int:
        if self.parts is not None:
            self.parts.append(text)
        return self._stream.write(text)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)
