"""One cache of compiled SQL for all ledgers of a test process. Each test would otherwise compile it again."""

from sqlalchemy.util import LRUCache


class _SharedStatements(LRUCache):
    """Ignores a key's first element, which identifies the engine."""

    def get(self, key, default=None):
        return super().get(key[1:], default)

    def __setitem__(self, key, value):
        super().__setitem__(key[1:], value)


STATEMENTS = _SharedStatements(3000)
