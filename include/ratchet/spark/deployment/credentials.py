"""Recognizes private keys, keytabs and keystores among the project files that are sent to executors."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path

from ratchet.spec.data_files import CREDENTIAL_SUFFIXES

_EXAMINED_BYTES = 1_000_000


def is_credential(name: str, content: bytes) -> bool:
    return name.endswith(CREDENTIAL_SUFFIXES) or (not name.endswith((".py", ".pyc")) and b"PRIVATE KEY-----" in content)


def credential_warnings(files: Iterable[tuple[str, Path]]) -> Iterator[str]:
    """Yield a message for each credential. The file is still sent, because a transform may need it."""
    for name, path in files:
        with suppress(OSError), path.open("rb") as file:
            if is_credential(name, file.read(_EXAMINED_BYTES)):
                yield (
                    f"{name} looks like a credential, and is copied to Spark's executors. Move it out of the package "
                    "unless they need it."
                )
