"""The second module of a user's project."""

import logging
import time
from dataclasses import dataclass, field
from datetime import UTC, date, datetime

from .shop import COUNTRIES

RUN_DATE = date.today().isoformat()
_CACHE = {}


def is_recent(seconds):
    return time.time() - seconds < 20 * 365 * 86_400


@dataclass
class Audit:
    loaded_at: datetime = field(default_factory=lambda: datetime.now(UTC))


def rates():
    if time.time() >= _CACHE.get("expires", 0):
        _CACHE.update(rates={code: rate for code, _, rate in COUNTRIES}, expires=time.time() + 300)
    return _CACHE["rates"]


def timed(function, *args):
    started = time.time()
    result = function(*args)
    logging.getLogger(__name__).info("took %f s", time.time() - started)
    return result
