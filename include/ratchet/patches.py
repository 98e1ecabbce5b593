"""Changes to other libraries that fail if the library no longer has the name that they change.

Python lets an assignment or an override succeed after its target has been renamed, and the patch then has no effect.
"""

from __future__ import annotations

from importlib import metadata
from types import ModuleType
from typing import Any, TypeVar

from ratchet.errors import SettingsError

Class = TypeVar("Class", bound=type)


def require_state(cls: type[Any], *names: str) -> None:
    """Raise SettingsError unless the class's `__init__` uses these attributes, which a subclass sets in its place."""
    for name in names:
        if name not in cls.__init__.__code__.co_names:
            raise SettingsError(_describe(cls, name))


def replace(owner: object, name: str, value: object) -> None:
    """Set an attribute that must already exist."""
    original(owner, name)
    setattr(owner, name, value)


def original(owner: object, name: str) -> Any:
    """Return an attribute that is about to be wrapped. Raises SettingsError if it does not exist."""
    if not hasattr(owner, name):
        raise SettingsError(_describe(owner, name))
    return getattr(owner, name)


def overriding(cls: Class) -> Class:
    """Require that each private method of the decorated class overrides one of its first base class."""
    for name, value in vars(cls).items():
        if name.startswith("_") and not name.startswith("__") and callable(value):
            original(cls.__bases__[0], name)
    return cls


def _describe(owner: object, name: str) -> str:
    kind = owner if isinstance(owner, type) else type(owner)
    path = owner.__name__ if isinstance(owner, ModuleType) else f"{kind.__module__}.{kind.__qualname__}"
    package = path.partition(".")[0]
    installed = [f"{each} {metadata.version(each)}" for each in metadata.packages_distributions().get(package, ())]
    return (
        f"ratchet needs {path}.{name}, which is missing from {min(installed, default=package)}. "
        "Install a tested version from docs/reference/versions.md, or upgrade ratchet."
    )
