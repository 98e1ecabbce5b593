"""Attaches the project's code to every Python function that a session sends to Spark, including a transform's UDFs.

Spark pickles functions by name. Its own `addArtifacts` and `addPyFile` cannot replace a module that a worker has
imported, and on a server with shared workers they would affect every session. PySpark has no hook for pickling, so this
module wraps the methods that do it. The same sessions get the wrappers of `ratchet.spark.udfs`.
"""

from __future__ import annotations

import importlib
import pickle
import zlib
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from dataclasses import replace
from datetime import timedelta
from functools import cache
from typing import Any, cast
from uuid import uuid4
from weakref import WeakKeyDictionary

from pyspark import cloudpickle
from pyspark.serializers import CloudPickleSerializer
from pyspark.sql import SparkSession

from ratchet import patches
from ratchet.spark.shipping.importer import label_of
from ratchet.spark.shipping.snapshot import Package, digests, modules_for, packages_of
from ratchet.spark.shipping.unpickling import Call
from ratchet.spark.udfs import hooks
from ratchet.spark.version_check import library_check
from ratchet.spec.pipeline import Pipeline
from ratchet.spec.user_modules import own_packages
from ratchet.transforms.shifted_clock import SHIFT

Wrap = Callable[[bytes], bytes]
_CLIENTS: WeakKeyDictionary[object, Wrap] = WeakKeyDictionary()
_JOB: ContextVar[str] = ContextVar("job")


@contextmanager
def separate_job() -> Iterator[None]:
    """Have workers import the user's modules afresh for this block, although its client serves several jobs."""
    token = _JOB.set(uuid4().hex)
    try:
        yield
    finally:
        _JOB.reset(token)


def send_with_session(session: SparkSession, spec: Pipeline, packages: Sequence[Package], *, preview: bool) -> None:
    """Send the packages with this Connect client's functions. Other clients of the same session are not affected."""
    _hook_connect()
    _CLIENTS[session.client] = wrapper(packages, own_packages(spec.worker_modules), preview=preview)


def send_with_application(packages: Sequence[Package]) -> None:
    """Send the packages with all functions of this submitted application."""
    _hook_classic(wrapper(packages, frozenset(each.name for each in packages), preview=False))


@contextmanager
def sending_in_test(session: SparkSession, spec: Pipeline) -> Iterator[None]:
    """Send a pipeline's packages with the functions of this block, in any session.

    Workers without this version of ratchet import their own copy of the packages.
    """

    def load(shipped: bytes, plain: bytes, check: bytes) -> object:
        try:
            pickle.loads(check)()
        except Exception:
            return pickle.loads(plain)
        return pickle.loads(shipped)

    @cache
    def ship() -> Wrap:
        return wrapper(packages_of(modules_for(spec)), own_packages(spec.worker_modules), preview=False)

    def wrap(command: bytes) -> bytes:
        return cloudpickle.dumps(Call(load, (ship()(command), command, cloudpickle.dumps(library_check()))))

    with ExitStack() as stack:
        if not hasattr(session, "session_id"):
            stack.callback(_hook_classic(wrap))
        elif session.client not in _CLIENTS:
            _hook_connect()
            _CLIENTS[session.client] = wrap
            stack.callback(_CLIENTS.pop, session.client)
        yield


def _hook_classic(wrap: Wrap) -> Callable[[], None]:
    """Wrap the functions of classic sessions, and return a function that undoes this."""

    class Serializer(CloudPickleSerializer):
        def dumps(self, obj: object) -> bytes:
            return wrap(cast(Any, super()).dumps(obj))

    # The module uses this name only for functions, and another one for rows.
    module = importlib.import_module("pyspark.core.rdd")
    previous = patches.original(module, "CloudPickleSerializer")
    undo = ExitStack()
    undo.callback(hooks.hook_classic())
    patches.replace(module, "CloudPickleSerializer", Serializer)
    undo.callback(patches.replace, module, "CloudPickleSerializer", previous)
    return undo.close


def wrapper(packages: Sequence[Package], own: frozenset[str], *, preview: bool) -> Wrap:
    """Return a function that changes a pickle, so that loading it first activates the packages."""
    check, label, job_id = library_check(), label_of(packages, preview=preview), uuid4().hex
    if preview:
        packages = [replace(each, unsent=digests(each.paths, each.unsent)) for each in packages]
    packed = zlib.compress(pickle.dumps(list(packages)), 1)

    # A nested function is pickled by value, so the check also runs on executors with an older ratchet.
    def load(label: bytes, packed: bytes, job: str, shift: timedelta | None, command: bytes) -> object:
        check()
        from ratchet.spark.shipping.importer import IMPORTER, Job
        from ratchet.spark.shipping.unpickling import load_function

        IMPORTER.activate(label, packed, Job(job, own, shift), preview=preview)
        return load_function(command)

    return lambda command: cloudpickle.dumps(Call(load, (label, packed, _JOB.get(job_id), SHIFT.get(), command)))


@cache
def _hook_connect() -> None:
    from pyspark.sql.connect import expressions, plan

    classes = (expressions, "PythonUDF"), (plan, "PythonUDTF"), (plan, "PythonDataSource")
    # Find all targets first, so that a retry after a failure wraps none of them twice.
    kinds = [patches.original(module, name) for module, name in classes]
    methods = [(kind, patches.original(kind, "to_plan")) for kind in kinds]
    hooks.hook_connect(_CLIENTS.__contains__)
    for kind, to_plan in methods:
        patches.replace(kind, "to_plan", _wrapping(to_plan))


def _wrapping(original: Callable[[Any, Any], Any]) -> Callable[[Any, Any], Any]:
    def to_plan(self: object, session: object) -> object:
        message = original(self, session)
        if session in _CLIENTS:
            message.command = _CLIENTS[session](message.command)
        return message

    return to_plan
