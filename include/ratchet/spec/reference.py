"""`module:name` references, with which a spec names the user's objects without importing them."""

from __future__ import annotations

import importlib
import re
from datetime import timedelta
from typing import Annotated, Any

from pydantic import AfterValidator, BeforeValidator, Field

from ratchet.errors import SpecError

_REFERENCE = re.compile(r"[A-Za-z_][\w.]*:[A-Za-z_]\w*")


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


def load(reference: str, field: str) -> Any:
    """Import the object that a spec field refers to. Raises SpecError if that fails."""
    module, _, name = reference.partition(":")
    try:
        return getattr(importlib.import_module(module), name)
    except Exception as error:
        cause = f"{type(error).__name__}: {error}"
        raise SpecError(f"Pipeline.{field}: {reference!r} cannot be imported: {cause}") from error
