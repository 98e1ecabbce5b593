"""Avoids repeating setup work that has no bearing on the results."""

from __future__ import annotations

import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache
from typing import Any
from unittest.mock import patch

from sqlalchemy import create_engine

from tests.statements import STATEMENTS

_tls_context = cache(ssl.create_default_context)
"""PyMySQL would load the system's certificates for each connection."""


def _ledger_engine(url: Any, **options: Any) -> Any:
    return create_engine(url, **options | {"pool_pre_ping": False, "execution_options": {"compiled_cache": STATEMENTS}})


@contextmanager
def shortcuts() -> Iterator[None]:
    with (
        patch("ratchet.ledger.connection.create_engine", _ledger_engine),
        patch("ssl.create_default_context", _tls_context),
    ):
        yield
