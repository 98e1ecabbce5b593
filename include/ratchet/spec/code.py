"""Code: the files that a transform's results depend on, read as text and never run."""

from __future__ import annotations

import ast
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import lru_cache
from hashlib import sha256
from importlib.machinery import ModuleSpec, PathFinder
from importlib.util import find_spec
from pathlib import Path

from ratchet.errors import SpecError
from ratchet.spec import data_files
from ratchet.spec.project import is_installed

PROVIDED = frozenset({"ratchet", "airflow", "pyspark", "py4j", *sys.stdlib_module_names})
"""Top-level packages that are never the user's code."""
Found = dict[str, ModuleSpec | None]
"""What was found of each name, while one hash is made."""


def hash_of(module: str, field: str = "transform") -> str:
    """A hash of a module and of all that it imports, directly or not, from its own top-level package.

    What it imports by names that are made when it runs is not found. SpecError where there is no such module.
    """
    # Nothing is known from one hash to the next: a long-lived process sees what a deploy has changed.
    top, known = module.partition(".")[0], Found()
    if _file(module, known) is None:
        raise SpecError(f"Pipeline.{field}: module {module!r} was not found")
    names = follow_imports([module], lambda name: name.partition(".")[0] == top, known)
    sources = (name.encode() + b"\0" + file.read_bytes() for name in names if (file := _file(name, known)))
    return sha256(b"".join(sorted(sha256(source).digest() for source in sources))).hexdigest()


@lru_cache(maxsize=1)
def library_hash() -> str:
    """A hash of this library as it is on disk: workers that have imported another version must not serve this one."""
    files = sorted(Path(__file__).parents[1].rglob("[!.]*.py"))
    return sha256(b"".join(sha256(file.read_bytes()).digest() for file in files)).hexdigest()


def exists(module: str) -> bool:
    """Whether there is a module or package of this name; nothing is imported."""
    return _spec(module, {}) is not None


def imports_of(module: str, known: Found | None = None) -> set[str]:
    """The names that a module imports, and its parent packages; nothing is imported."""
    names = set(_with_parents(module))
    file = _file(module, known or {})
    if file is not None and file.is_file():
        names |= _imports(file.read_bytes(), module if file.stem == "__init__" else module.rpartition(".")[0])
    return names


def follow_imports(modules: Iterable[str], accepts: Callable[[str], bool], known: Found | None = None) -> set[str]:
    """Return the accepted names among these modules, and among the imports of every accepted one."""
    pending, names = [*modules], set[str]()
    while pending:
        if (name := pending.pop()) not in names and accepts(name):
            names.add(name)
            pending += imports_of(name, known)
    return names


def local_modules(module: str) -> set[str]:
    """A module and all that it imports, directly or not, from its own package and from code that is not installed."""
    known = Found()
    return follow_imports([module], lambda name: local_file(name, module, known) is not None, known)


def local_file(name: str, module: str, known: Found | None = None) -> Path | None:
    """Return the file of `name` if it is in the package of `module`, or is not installed."""
    top = name.partition(".")[0]
    file = None if top in PROVIDED else _file(name, Found() if known is None else known)
    return file if file and (top == module.partition(".")[0] or not is_installed(file)) else None


def imports_hash(modules: Sequence[str]) -> str:
    """Hash the `local_modules` of these modules. Returns "" without sibling packages, where `hash_of` suffices."""
    imported = {(module.partition(".")[0], name) for module in modules for name in local_modules(module)}
    if all(name.partition(".")[0] == package for package, name in imported):
        return ""
    sources = (f"{name}={source_hash(name)}" for name in sorted({name for _, name in imported}))
    return sha256(" ".join(sources).encode()).hexdigest()[:16]


def data_hashes(modules: Sequence[str]) -> tuple[str, str]:
    """Hash the data files that the `local_modules` can read in the modules' own packages, and in sibling packages.

    Each hash is "" if there is no such package.
    """
    known, own = Found(), {module.partition(".")[0] for module in modules}
    sources: dict[str, list[bytes]] = {}
    for name in {name for module in modules for name in local_modules(module)}:
        if (file := _file(name, known)) and file.is_file():
            sources.setdefault(name.partition(".")[0], []).append(file.read_bytes())

    def hash_packages(packages: set[str], importers: set[str]) -> str:
        specs = filter(None, (_spec(package, known) for package in sorted(packages)))
        folders = [Path(folder) for spec in specs for folder in spec.submodule_search_locations or ()]
        inside, outside = ([each for top in tops for each in sources.get(top, ())] for tops in (packages, importers))
        return data_files.hash_of(folders, inside, outside) if folders else ""

    # The first hash must not depend on sibling packages, which another host may have installed.
    return hash_packages(own, set()), hash_packages(sources.keys() - own, own)


def source_file(module: str) -> Path | None:
    """Return the file from which Python would import a module, without importing it."""
    file = _file(module, {})
    return file if file and file.is_file() else None


def source_hash(module: str) -> str | None:
    """A hash of one module's file; None if it has none."""
    file = _file(module, {})
    return sha256(file.read_bytes()).hexdigest() if file and file.is_file() else None


def _file(module: str, known: Found) -> Path | None:
    """Where a module's source is; None if it is none, or has none. Only its top-level package is asked of Python."""
    found = _spec(module, known)
    return Path(found.origin) if found is not None and found.has_location and found.origin else None


def _spec(module: str, known: Found) -> ModuleSpec | None:
    """What Python's import would find of a name, looked for once and then `known`."""
    if module not in known:
        package, _, last = module.rpartition(".")
        try:
            above = _spec(package, known) if package else None
            if not package:
                known[module] = find_spec(last)
            elif above is None or above.submodule_search_locations is None:
                known[module] = None
            else:
                # By its last name alone: by its full one, Python would look for the package among what was imported.
                known[module] = PathFinder.find_spec(last, list(above.submodule_search_locations))
        except (ImportError, ValueError):
            known[module] = None
    return known[module]


@lru_cache(maxsize=1024)
def _imports(source: bytes, package: str) -> frozenset[str]:
    """Every name that a source imports, in full; none where it is no Python, which importing it will say."""
    try:
        tree = ast.parse(source)
    except (SyntaxError, ValueError):
        return frozenset()
    names: set[str] = set()
    for node in ast.walk(tree):
        if isinstance(node, ast.Import):
            names |= {alias.name for alias in node.names}
        elif isinstance(node, ast.ImportFrom):
            whole = _imported_module(node, package)
            names |= {whole} | {f"{whole}.{alias.name}" for alias in node.names}
    return frozenset(names)


def _imported_module(node: ast.ImportFrom, package: str) -> str:
    """Return the absolute name of the module from which a statement in `package` imports."""
    above = package.rsplit(".", node.level - 1)[0] if node.level else ""
    return ".".join(filter(None, (above, node.module)))


def _with_parents(module: str) -> Iterator[str]:
    """The module and the packages that importing it runs before."""
    parts = module.split(".")
    return (".".join(parts[:n]) for n in range(1, len(parts) + 1))
