"""A signal that ends the wait for a user's code."""

from contextlib import closing
from datetime import timedelta
from queue import SimpleQueue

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
