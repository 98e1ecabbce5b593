"""Import paths of earlier releases, resolved on first use.

Importing this module installs the import hook. The package does that before it imports anything else.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from functools import partial
from importlib import import_module
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec, PathFinder
from types import ModuleType

ALIASES: dict[str, str | dict[str, str]] = {
    "ratchet.command": "ratchet.commands.context",
    "ratchet.commit": "ratchet.protocol.commit",
    "ratchet.destinations.table": "ratchet.destinations.postgres",
    "ratchet.destinations.kafka_topic": "ratchet.destinations.kafka",
    "ratchet.errors": {"StagingFailed": "ratchet.errors:WritingFailed"},
    "ratchet.failures": "ratchet.protocol.failures",
    "ratchet.formats.port": {"decoder_of": "ratchet.formats.unwrapping"},
    "ratchet.formats.whole": "ratchet.formats.raw",
    "ratchet.formats.connect.format": "ratchet.formats.connect",
    "ratchet.history": "ratchet.ledger.history",
    "ratchet.ledger": {"Ledger": "ratchet.ledger.connection"},
    "ratchet.pipeline": {
        "Accumulate": "ratchet",
        "Append": "ratchet",
        "Condition": "ratchet",
        "DEAD_LETTERS": "ratchet.spec.pipeline",
        "Gate": "ratchet.spec.parts:DeclaredGate",
        "Json": "ratchet",
        "MaxChange": "ratchet",
        "MaxDeadLetters": "ratchet",
        "Pipeline": "ratchet",
        "Sink": "ratchet.spec.parts:DeclaredSink",
        "Topic": "ratchet",
        "Upsert": "ratchet",
    },
    "ratchet.protocol.another": "ratchet.protocol.planning.follow_up_runs",
    "ratchet.protocol.halt": "ratchet.protocol.halt_report",
    "ratchet.spark.checksum": "ratchet.sinks.checksum",
    "ratchet.spark.engine": {"process_slice": "ratchet.legacy"},
    "ratchet.specs": "ratchet.spec.loading",
    "ratchet.transaction": {
        "LEGAL_MOVES": "ratchet.ledger.states",
        "SliceToken": "ratchet.ledger.work",
        "State": "ratchet.ledger.states",
    },
    "ratchet.votes": "ratchet.protocol.votes",
}
"""Maps an old module to its new path if it moved as a whole, and otherwise to the new locations of its names.

A location is `module`, or `module:name` if the name changed too. A module that lost only some names may still exist.
"""


class _AliasFinder(MetaPathFinder):
    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        alias = ALIASES.get(fullname)
        if alias is None:
            return None
        if isinstance(alias, str):
            return ModuleSpec(fullname, _MovedModule(alias))
        spec = PathFinder.find_spec(fullname, path) or ModuleSpec(fullname, None)
        spec.loader = _MovedNames(alias, spec.loader)
        return spec


class _MovedModule(Loader):
    """Makes the old and the new path the same module object, so that classes and state exist only once."""

    def __init__(self, new_path: str) -> None:
        self._new_path = new_path

    def exec_module(self, module: ModuleType) -> None:
        # Another thread may already hold the placeholder that is replaced here.
        vars(module)["__getattr__"] = partial(getattr, import_module(self._new_path))
        sys.modules[module.__name__] = sys.modules[self._new_path]


class _MovedNames(Loader):
    """Runs the module's source, if it still has one, and imports each moved name when it is accessed."""

    def __init__(self, locations: dict[str, str], source: Loader | None) -> None:
        self._locations = locations
        self._source = source

    def exec_module(self, module: ModuleType) -> None:
        vars(module)["__getattr__"] = partial(self._resolve, module.__name__)
        if self._source is None:
            vars(module)["__all__"] = list(self._locations)
            return
        # Tracebacks and importlib.resources need the real loader.
        assert module.__spec__ is not None, "the finder created it"
        vars(module)["__loader__"] = module.__spec__.loader = self._source
        self._source.exec_module(module)

    def _resolve(self, old_path: str, name: str) -> object:
        if name not in self._locations:
            raise AttributeError(f"module {old_path!r} has no attribute {name!r}")
        new_path, _, new_name = self._locations[name].partition(":")
        return getattr(import_module(new_path), new_name or name)


# A forked task imports the package again after a deployment; the previous version's finder must not stay.
sys.meta_path[:] = [_AliasFinder(), *(finder for finder in sys.meta_path if type(finder).__module__ != __name__)]
