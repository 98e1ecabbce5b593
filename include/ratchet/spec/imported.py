"""Detects user modules whose files changed after this process imported them.

The code version is computed from the files, so it would not describe the code that such a process runs.
"""

from __future__ import annotations

import sys
from collections.abc import Generator, Iterable
from contextlib import contextmanager
from hashlib import sha256
from importlib.machinery import ModuleSpec
from pathlib import Path

from ratchet.errors import OtherCode
from ratchet.spec.code import PROVIDED
from ratchet.spec.project import is_installed

_IMPORTED: dict[str, tuple[ModuleSpec, bytes | None]] = {}


@contextmanager
def recording_imports() -> Generator[None]:
    """Record the contents of the local modules that the block imports."""
    known = len(sys.modules)
    try:
        yield
    finally:
        for name in list(sys.modules)[known:]:
            spec = None if name.partition(".")[0] in PROVIDED else _spec_of(name)
            if spec and spec.origin and not is_installed(Path(spec.origin)):
                _IMPORTED[name] = spec, _digest(spec)


def require_unchanged(pipeline: str, modules: Iterable[str]) -> None:
    """Raise OtherCode if one of these modules was edited after its recorded import."""
    for name in sorted(_IMPORTED.keys() & modules):
        spec, digest = _IMPORTED[name]
        if _spec_of(name) is spec and _digest(spec) != digest:
            raise OtherCode(f"{pipeline}: {name} changed after this process imported it. Run the job again.")


def _spec_of(name: str) -> ModuleSpec | None:
    try:
        # Ordinary attribute access would execute a lazily loaded module.
        return object.__getattribute__(sys.modules.get(name), "__spec__")
    except AttributeError:
        return None


def _digest(spec: ModuleSpec) -> bytes | None:
    try:
        return sha256(Path(spec.origin or "").read_bytes()).digest()
    except OSError:
        return None
