"""Time zone rules from the tzdata package. Python prefers the system's files, which differ between machines."""

from __future__ import annotations

import zoneinfo
from functools import cache
from hashlib import sha256
from importlib import resources
from io import BytesIO
from typing import Any

import tzdata

_LOADED: dict[str, tuple[ZoneInfo, str]] = {}


class ZoneInfo(zoneinfo.ZoneInfo):
    """A zone with the package's rules. Raises ZoneInfoNotFoundError for an unknown name."""

    def __new__(cls, key: str) -> ZoneInfo:
        if key not in _LOADED:
            rules = rules_of(key)
            _LOADED.setdefault(key, (cls.from_file(BytesIO(rules), key), sha256(rules).hexdigest()))
        return _LOADED[key][0]

    def __reduce__(self) -> tuple[Any, ...]:
        return ZoneInfo, (self.key,)


@cache
def zone_names() -> frozenset[str]:
    return frozenset((resources.files(tzdata) / "zones").read_text().split())


def rules_of(name: str) -> bytes:
    """Return a zone's TZif file. Raises ZoneInfoNotFoundError for an unknown name."""
    if name not in zone_names():
        raise zoneinfo.ZoneInfoNotFoundError(f"No time zone found with key {name}")
    return (resources.files(tzdata) / "zoneinfo" / name).read_bytes()


def loaded_rules() -> dict[str, str]:
    """Return a hash of the rules of each zone that this process has used. Creating a spec uses all of its zones."""
    return {name: digest for name, (_, digest) in sorted(_LOADED.items()) if name != "UTC"}


def has_rules(name: str, digest: str) -> bool:
    """Return whether a zone has the rules that `loaded_rules` reported in another process."""
    try:
        return _LOADED[ZoneInfo(name).key][1] == digest
    except zoneinfo.ZoneInfoNotFoundError:
        return False
