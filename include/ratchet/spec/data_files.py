"""Finds the data files that a package's modules can read, from the strings in their source. Nothing is imported."""

from __future__ import annotations

import ast
import os
import re
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from fnmatch import translate
from functools import lru_cache
from hashlib import file_digest, sha256
from pathlib import Path

from ratchet.spec.project import files_at

CREDENTIAL_SUFFIXES = (".key", ".keytab", ".p12", ".pfx", ".jks", ".keystore")
_NEVER_DATA = (".py", ".pyc", "__pycache__", ".pyi", ".so", ".log", ".pem", ".crt", *CREDENTIAL_SUFFIXES)
_INCIDENTAL = re.compile(
    r"(readme|license|changelog)(\..*)?|.*\.(md|rst|ipynb|typed|bak|orig|rej|tmp|swp)|.*~|#.*#|~\$.*|thumbs\.db",
    re.IGNORECASE,
)
"""Documentation and backups, which count only if the code has their whole name."""
_LOCATORS = frozenset({"__file__", "__path__", "pkgutil", "pkg_resources", "importlib.resources"})
"""The names with which a module finds its package's folder."""
_FILE_NAME = re.compile(r"[^\n]*\.[A-Za-z]\w*")
_PLACEHOLDER = re.compile(r"\{[^{}]*\}|%[\d.]*[sd]|^(?=\.\w+$)")
"""The computed part of a name, which also precedes a bare suffix."""
_LONGEST_NAME = 255
_SMALL_BYTES = 1_000_000


@dataclass(frozen=True)
class _Clues:
    names: frozenset[str]
    """The last part of each string that could be a path, with `*` for computed text."""
    locates_package: bool


def hash_of(folders: Sequence[Path], sources: Collection[bytes], importers: Collection[bytes]) -> str:
    """Hash the data files in packages' folders that their modules' `sources`, or those of `importers`, can read."""
    clues = [*map(_clues, (*sources, *importers))]
    names = frozenset(name for each in clues for name in each.names)
    locates_package = any(each.locates_package for each in clues)
    files: dict[str, Path] = {}
    if locates_package or any(map(_FILE_NAME.fullmatch, names)):
        files.update(each for folder in folders for each in files_at(folder, folder.name, _NEVER_DATA))
    used = {name for name in files if os.path.basename(name) in names}
    if locates_package:
        candidates = {name for name in files if not _INCIDENTAL.fullmatch(os.path.basename(name))}
        used.update(_reachable(candidates, names, [_small_content(files[name]) for name in used]))
        if not used and any(_clues(source).locates_package for source in sources):
            # Code that names no file may read any of them.
            used = candidates
    return sha256(ascii([(name, _digest(files[name])) for name in sorted(used)]).encode()).hexdigest()[:16]


def _reachable(files: Collection[str], names: frozenset[str], contents: Sequence[bytes]) -> Iterator[str]:
    """Yield the files that are in a named folder, match a computed name, or are listed in another file's content."""
    patterns = [re.compile(translate(name)) for name in names if "*" in name and _FILE_NAME.fullmatch(name)]
    for file in files:
        _, *folders, name = file.split("/")
        if (
            not names.isdisjoint(folders)
            or any(pattern.match(name) for pattern in patterns)
            or any(os.fsencode(name) in content for content in contents)
        ):
            yield file


@lru_cache(maxsize=1024)
def _clues(source: bytes) -> _Clues:
    try:
        nodes = list(ast.walk(ast.parse(source)))
    except (SyntaxError, ValueError):
        return _Clues(frozenset(), locates_package=False)
    ignored = {node.value for node in nodes if isinstance(node, ast.Expr)}
    ignored |= {part for node in nodes if isinstance(node, ast.JoinedStr) for part in node.values}
    strings: set[str] = set()
    identifiers: set[str] = set()
    for node in (each for each in nodes if each not in ignored):
        match node:
            case ast.Constant(value=str(text)):
                strings.add(text)
            case ast.JoinedStr(values=parts):
                strings.add("".join(str(part.value) if isinstance(part, ast.Constant) else "*" for part in parts))
            case ast.Name(id=name) | ast.Attribute(attr=name) | ast.alias(name=name):
                identifiers.add(name)
            case ast.ImportFrom(module=str(module), names=aliases):
                identifiers |= {module, *(f"{module}.{alias.name}" for alias in aliases)}
            case _:
                pass
    names = (_PLACEHOLDER.sub("*", _last_part(text)) for text in strings if len(text) <= _LONGEST_NAME)
    return _Clues(frozenset(names), not _LOCATORS.isdisjoint(identifiers))


def _last_part(path: str) -> str:
    """Return a path's last part that is not wholly computed, such as the folder of `rates/*`."""
    return next((part for part in reversed(path.split("/")) if _PLACEHOLDER.sub("", part).strip("*")), "")


def _small_content(path: Path) -> bytes:
    with suppress(OSError):
        if path.stat().st_size <= _SMALL_BYTES:
            return path.read_bytes()
    return b""


def _digest(path: Path) -> bytes | None:
    """Hash a file, or return None if it is unreadable. A large one is read again only after a change."""
    try:
        stat = path.stat()
        if stat.st_size <= _SMALL_BYTES:
            return sha256(path.read_bytes()).digest()
        return _large_digest(path, (stat.st_ino, stat.st_size, stat.st_ctime_ns))
    except OSError:
        return None


@lru_cache(maxsize=1024)
def _large_digest(path: Path, _version: tuple[int, ...]) -> bytes:
    with path.open("rb") as file:
        return file_digest(file, "sha256").digest()
