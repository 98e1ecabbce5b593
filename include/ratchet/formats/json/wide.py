"""Keeps the cost of parsing wide JSON objects linear.

msgspec looks for each key by scanning a struct's fields from the previous match. That is fastest for few fields, but
quadratic for many if keys are undeclared or in another order.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import msgspec
from msgspec import Raw

from ratchet.formats.cells import elements_of, members_of, raw_of

WIDE = 256
"""The number of declared keys in one object from which a hash lookup is cheaper than the scan."""


class KeyFilter:
    """Rewrites JSON so that wide objects have only their declared keys, in the declared order."""

    def __init__(self, paths: Iterable[Sequence[str]]):
        below: dict[str, list[Sequence[str]]] = {}
        for first, *rest in paths:
            below.setdefault(first, []).append(rest)
        self._order = {name: number for number, name in enumerate(below)}
        # A column that takes a whole object needs all of its keys.
        inner = {name: KeyFilter(rests) for name, rests in below.items() if all(rests)}
        self._inner = {name: each for name, each in inner.items() if each.is_needed}
        self.is_needed: bool = len(below) >= WIDE or bool(self._inner)

    def __call__(self, text: bytes) -> bytes:
        """Filter an object, or the objects in nested arrays. Raises msgspec's errors for invalid JSON."""
        return msgspec.json.encode(self._filtered(raw_of(text)))

    def _filtered(self, raw: Raw) -> object:
        first = memoryview(raw)[:1]
        if first == b"[":
            return [self._filtered(element) for element in elements_of(raw)]
        if first != b"{":
            return raw
        members = members_of(raw)
        names = sorted(members.keys() & self._order.keys(), key=self._order.__getitem__)
        inner = self._inner
        return {name: inner[name]._filtered(members[name]) if name in inner else members[name] for name in names}
