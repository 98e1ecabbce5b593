"""Recognizes private keys, keytabs and keystores among the project's files, which are never sent to executors."""

from __future__ import annotations

from pathlib import Path

from ratchet.spec.data_files import CREDENTIAL_SUFFIXES

_EXAMINED_BYTES = 1_000_000


def is_credential(name: str, content: bytes) -> bool:
    return name.endswith(CREDENTIAL_SUFFIXES) or (not name.endswith((".py", ".pyc")) and b"PRIVATE KEY-----" in content)


def is_credential_file(name: str, path: Path) -> bool:
    """Return whether a file is a credential. A missing file is judged by its name."""
    if name.endswith((".py", ".pyc")) or not path.is_file():
        return is_credential(name, b"")
    with path.open("rb") as file:
        return is_credential(name, file.read(_EXAMINED_BYTES))
