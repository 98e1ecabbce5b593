"""A signal that ends the wait for a user's code."""

from contextlib import closing
from datetime import timedelta
from queue import SimpleQueue
from threading import Event

import pytest

from ratchet.values import user_code


class InterruptedQueue(SimpleQueue):
    def get(self, *arguments, **options):
        message = super().get(*arguments, **options)
        if isinstance(message, user_code._Request):
            raise KeyboardInterrupt
        return message


def test_a_request_fails_if_the_signal_arrives_just_after_it_is_received(monkeypatch):
    monkeypatch.setattr(user_code, "SimpleQueue", InterruptedQueue)
    errors = SimpleQueue()

    def request():
        try:
            code.in_caller(int)
        except RuntimeError as error:
            errors.put(str(error))

    with closing(user_code.UserCode("json:loads", timedelta(minutes=1), private=False)) as code:
        with pytest.raises(KeyboardInterrupt):
            code.call("request", request)
        assert "only during the call" in errors.get(timeout=10)


@pytest.mark.parametrize("interrupt", [KeyboardInterrupt, SystemExit, TimeoutError])
def test_a_later_call_does_not_serve_the_interrupted_code(monkeypatch, interrupt):
    resumed, seen, signals = Event(), SimpleQueue(), [interrupt]

    class Inbox(SimpleQueue):
        def get(self, **options):
            if signals:
                raise signals.pop()
            resumed.set()
            return super().get(**options)

    def request():
        resumed.wait(10)
        try:
            seen.put(code.in_caller(lambda: "served"))
        except RuntimeError as error:
            seen.put(str(error))

    with closing(user_code.UserCode("json:loads", timedelta(minutes=1), private=False)) as code:
        monkeypatch.setattr(user_code, "SimpleQueue", Inbox)
        with pytest.raises(interrupt):
            code.call("request", request)
        with pytest.raises(user_code.UserCodeError, match="request was interrupted"):
            code.call("close", lambda: None)
        resumed.set()
        assert "only during the call" in seen.get(timeout=10)
