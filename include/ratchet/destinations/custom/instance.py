"""An instance of a user's destination class, whose failures become ratchet's errors."""

from __future__ import annotations

import json
from collections.abc import Iterator
from functools import cached_property, partial
from types import NoneType
from typing import Any, TypeVar

from ratchet.destinations.connections import ConnectionFields
from ratchet.destinations.custom.arguments import Context
from ratchet.destinations.custom.config import UserClassConfig
from ratchet.destinations.port import Mark, Owner, no_entry
from ratchet.errors import DestinationRefused, DestinationUnreachable, RatchetError, Refused
from ratchet.logs import get_logger
from ratchet.values.arrow import arrow_schema
from ratchet.values.user_code import UserCode, UserCodeError

T = TypeVar("T")
MOVE_RESULTS = NoneType, bool
"""What a method that moves the marker may return. Only the marker counts."""
_TRANSIENT = frozenset({DestinationUnreachable.__name__, "ConnectionError", "TimeoutError"})
"""Compared by name, because clients such as redis and requests define their own classes with these names."""


class Instance:
    """Constructs the object on first use. Methods raise DestinationUnreachable or DestinationRefused."""

    def __init__(self, config: UserClassConfig, owner: Owner, by: str):
        self.config, self.owner, self.by = config, owner, by
        self.where = f"{owner}: {config.address}"
        self._code = UserCode(config.name, config.timeout, private=owner.private)

    def call(
        self, method: str, *arguments: object, returns: tuple[type, ...] | None = (NoneType,), may_refuse: bool = False
    ) -> Any:
        """Call a method. With `may_refuse`, its Refused is passed on as a vote of no."""
        try:
            function = getattr(self._object, method, None)
            if function is None:
                raise self._code.error(f"{self.config.name} has no method {method}", type(self._object))
            return self._code.call(f"{self.config.name}.{method}", function, *arguments, returns=returns)
        except UserCodeError as failure:
            raise self._translate(failure, may_refuse) from (None if self.owner.private else failure.error)

    def mark(self) -> Mark | None:
        """Read the commit marker."""
        mark = self.call("mark", returns=(Mark, NoneType))
        if mark is not None and not (type(mark.step) is int and type(mark.token) is int):
            raise self.wrong("mark", "returned a Mark whose step or token is not an int")
        return mark

    def move(self, method: str, at: Mark | None, to: Mark, *arguments: object) -> bool:
        """Call a method that must move the marker unless another call has. Return whether it is now `to`."""
        self.call(method, at, to, *arguments, returns=MOVE_RESULTS)
        return self.has_moved(method, at, to)

    def has_moved(self, method: str, at: Mark | None, to: Mark) -> bool:
        """Return whether the marker is `to` after such a call."""
        mark = self.mark()
        if mark == at:
            raise self.wrong(method, "returned without moving the commit marker")
        return mark == to

    def check_restart(self, at: Mark | None, to: Mark) -> None:
        """Refuse to move the marker back, because a store would ignore later writes as outdated."""
        if at is not None and to.step < at.step:
            raise DestinationRefused(
                f"{self.where} is at {at}, which is ahead of the ledger; nothing was changed. Remove the later data "
                "and the commit marker from it, and attach it again."
            )

    def streamed(self, items: Iterator[T]) -> Iterator[T]:
        """Yield items to the user's code that are produced in the calling thread."""
        while (item := self._code.in_caller(partial(next, items, None))) is not None:
            yield item

    def wrong(self, method: str, problem: str) -> DestinationRefused:
        """Return the error for a method that has broken its contract."""
        error = self._code.error(f"{self.config.name}.{method} {problem}", getattr(self._object, method))
        return DestinationRefused(f"{self.where}: {error}. Correct the class.")

    def close(self) -> None:
        """Call the object's `close`, if it has one. A failure is only logged."""
        try:
            if hasattr(vars(self).get("_object"), "close"):
                self.call("close", returns=None)
        except RatchetError as error:
            get_logger().warning(str(error))
        finally:
            self._code.close()

    @cached_property
    def _object(self) -> object:
        owner, connection = self.owner, ConnectionFields(**json.loads(self.by)) if self.by else None
        key = tuple(column.name for column in owner.key)
        context = Context(owner.pipeline, owner.sink, self.config.target, arrow_schema(owner.columns), key, connection)
        return self._code.call(self.config.name, self._code.load(), context, returns=None)

    def _translate(self, failure: UserCodeError, may_refuse: bool) -> RatchetError:
        if failure.in_caller and isinstance(failure.error, RatchetError):
            return failure.error
        if may_refuse and isinstance(failure.error, Refused):
            return Refused(f"{self.where}: {failure}")
        if any(kind.__name__ in _TRANSIENT for kind in type(failure.error).__mro__):
            return DestinationUnreachable(f"{self.where}: {failure}. The call will be retried.")
        error = no_entry(self.where, str(failure), self.owner, self.config.address)
        if failure.stack:
            error.add_note(f"Traceback of your code (most recent call last):\n{failure.stack}")
        return error
