"""`module:name` references, with which a spec names the user's objects without importing them."""

from __future__ import annotations

import importlib
import re
import traceback
from datetime import timedelta
from types import FrameType, ModuleType
from typing import Annotated, Any

from pydantic import AfterValidator, BeforeValidator, Field

from ratchet.errors import OtherCode, SpecError
from ratchet.spec.udfs import defer_udfs
from ratchet.spec.user_modules import IMPORTING

_REFERENCE = re.compile(r"[A-Za-z_][\w.]*:[A-Za-z_]\w*")
_NO_SESSION = re.compile(
    r"\[(SESSION_OR_CONTEXT_NOT_EXISTS|NO_ACTIVE(_OR_DEFAULT)?_SESSION|CONNECT_URL_NOT_SET|JAVA_GATEWAY_EXITED)\]"
)


def _named(given: object) -> object:
    """Accept a single reference in place of a list."""
    for part in given if isinstance(given, list | tuple) else [given]:  # pyright: ignore[reportUnknownVariableType]: a list of anything
        if not isinstance(part, str):
            kind = type(part).__name__  # pyright: ignore[reportUnknownArgumentType]: any object has a class
            raise ValueError(
                f'expected a "module:name" string, got {kind}. Spark jobs load the spec without Airflow, so refer to '
                'the object by name, for example "alerts:page" for `page` in module `alerts`'
            )
    return (given,) if isinstance(given, str) else given  # pyright: ignore[reportUnknownVariableType]: a list of texts


def _one_name(given: object) -> object:
    _named([given])
    return given


def _well_formed(given: tuple[str, ...]) -> tuple[str, ...]:
    for reference in given:
        if not _REFERENCE.fullmatch(reference):
            raise ValueError(f'{reference!r} is not in the form "module:name"')
    return given


References = Annotated[tuple[str, ...], BeforeValidator(_named), AfterValidator(_well_formed)]
"""One `module:name` reference or a list. Tasks and the DAG import them when needed."""
Reference = Annotated[str, BeforeValidator(_one_name), AfterValidator(lambda given: _well_formed((given,))[0])]
"""A single `module:name` reference."""
TimeLimit = Annotated[timedelta, Field(gt=timedelta(0), le=timedelta(days=1))]
"""How long one call of a user's code may take."""


def import_user_module(name: str) -> ModuleType:
    """Import a spec, a transform or other code of the user's. Its UDFs need no Spark session yet."""
    defer_udfs()
    with IMPORTING:
        return importlib.import_module(name)


def load(reference: str, field: str, *, private: bool = False) -> Any:
    """Import the object that a spec field refers to. Raises SpecError if that fails.

    With `private`, the error omits a message that could quote data.
    """
    module, _, name = reference.partition(":")
    try:
        return getattr(import_user_module(module), name)
    except (OtherCode, MemoryError):
        raise
    except Exception as error:
        cause = type(error).__name__
        is_typo = isinstance(error, ImportError | AttributeError | NameError | SyntaxError)
        if needs_spark(error):
            cause = "its module needs a Spark session"
        elif not private or is_typo:
            cause += f": {error}"
        failure = SpecError(f"Pipeline.{field}: {reference!r} cannot be imported: {cause}{_line(error, module)}")
        # The module may read a file or a server that is briefly unavailable.
        failure.is_transient = field == "transform" and not is_typo and not needs_spark(error)
        raise failure from error


def needs_spark(error: BaseException) -> bool:
    """Whether an import, or `load`, failed for lack of a Spark session."""
    if isinstance(error, SpecError):
        return error.__cause__ is not None and needs_spark(error.__cause__)
    if isinstance(error, AssertionError):
        # Classic PySpark only asserts that it has a context.
        return any("_active_spark_context" in frame.f_code.co_names for frame, _ in _frames(error)[-1:])
    return bool(_NO_SESSION.match(str(error)))


def _line(error: BaseException, module: str) -> str:
    """Name the innermost line of the traceback that is in the module's top-level package."""
    for frame, line in reversed(_frames(error)):
        name = str(frame.f_globals.get("__name__"))
        if name.partition(".")[0] == module.partition(".")[0]:
            file = name.replace(".", "/") + ("/__init__" if "__path__" in frame.f_globals else "")
            return f" ({file}.py, line {line})"
    return ""


def _frames(error: BaseException) -> list[tuple[FrameType, int]]:
    return list(traceback.walk_tb(error.__traceback__))
