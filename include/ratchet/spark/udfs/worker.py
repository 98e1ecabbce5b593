"""Changes a Spark worker for as long as it holds a transform's UDF. Its next task may belong to another program."""

from __future__ import annotations

import os
import time
import weakref
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from importlib import import_module
from typing import Any

from ratchet.transforms.conversion import ConversionError

_PANDAS_CONVERSIONS = (
    ("pyspark.sql.conversion", "ArrowArrayToPandasConversion", "convert"),
    ("pyspark.sql.pandas.serializers", "ArrowStreamPandasSerializer", "arrow_to_pandas"),
)
"""The method that converts an Arrow column for a pandas UDF, from Spark 4.2 and before it."""


class Worker:
    """The changes, which are undone when the last UDF that refers to them is gone."""

    def __init__(self) -> None:
        self._undo, self._corrections = ExitStack(), []
        weakref.finalize(self, self._undo.close)
        self._undo.callback(_set_zone, os.environ.get("TZ"))

    def correct_pandas(self, correct: Callable[[Any, Any], Any]) -> bool:
        """Pass each Arrow column and its pandas form through `correct`. Returns False if this Spark has no hook."""
        corrections: list[Callable[[Any, Any], Any]] = self._corrections
        if corrections:
            corrections[0] = correct
            return True
        for module, class_name, name in _PANDAS_CONVERSIONS:
            owner = getattr(import_module(module), class_name, object)
            if method := vars(owner).get(name):
                setattr(owner, name, _correcting(method, corrections))
                self._undo.callback(partial(setattr, owner, name, method))
                corrections.append(correct)
                return True
        return False


def _correcting(method: Any, corrections: list[Callable[[Any, Any], Any]]) -> Any:
    function = getattr(method, "__func__", method)

    def convert(owner: object, array: Any, *args: Any, **options: Any) -> Any:
        return corrections[0](array, function(owner, array, *args, **options))

    return classmethod(convert) if isinstance(method, classmethod) else convert


def prepare_worker() -> Worker:
    """Switch this process to UTC, until the result is dropped."""
    # Each UDF brings its own copy of this module, so they share the state through PySpark's.
    shared = vars(import_module("pyspark"))
    worker = shared.get("_ratchet_worker", lambda: None)() or Worker()
    shared["_ratchet_worker"] = weakref.ref(worker)
    _set_zone("UTC")
    return worker


def refuse_pandas(udf: str, *_: object) -> None:
    raise ConversionError(
        f"Spark passes the values of the UDF {udf} through pandas, which alters them. Set useArrow=False."
    )


def _set_zone(zone: str | None) -> None:
    if zone is None:
        os.environ.pop("TZ", None)
    else:
        os.environ["TZ"] = zone
    time.tzset()
