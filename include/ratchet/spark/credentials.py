"""Recognizes private keys, keytabs and keystores among the project files that are sent to executors."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path

SUFFIXES = (".key", ".keytab", ".p12", ".pfx", ".jks", ".keystore")
_EXAMINED_BYTES = 1_000_000


def is_credential(name: str, content: bytes) -> bool:
    return name.endswith(SUFFIXES) or (not name.endswith((".py", ".pyc")) and b"PRIVATE KEY-----" in content)


def credential_warnings(files: Iterable[tuple[str, Path]]) -> Iterator[str]:
    """Yield a message for each credential. The file is still sent, because a transform may need it."""
    for name, path in files:
        with suppress(OSError), path.open("rb") as file:
            if is_credential(name, file.read(_EXAMINED_BYTES)):
                yield (
                    f"{name} looks like a credential, and is copied to Spark's executors. Move it out of the package "
                    "unless they need it."
                )
