"""References: how a spec names functions and objects of a person's own, which it does not import."""

from __future__ import annotations

import importlib
import re
from datetime import timedelta
from typing import Annotated, Any

from pydantic import AfterValidator, BeforeValidator, Field

from ratchet.errors import SpecError

_REFERENCE = re.compile(r"[A-Za-z_][\w.]*:[A-Za-z_]\w*")


def _named(given: object) -> object:
    """One name stands for a list of one."""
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
"""Names of objects, `module:name`, one or a list; they are imported where they are used, by tasks and the DAG."""
Reference = Annotated[str, BeforeValidator(_one_name), AfterValidator(lambda given: _well_formed((given,))[0])]
"""One such name."""
TimeLimit = Annotated[timedelta, Field(gt=timedelta(0), le=timedelta(days=1))]
"""How long one call of a user's code may take."""


def load(reference: str, field: str) -> Any:
    """What a reference in a field of a spec names; SpecError if it cannot be imported."""
    module, _, name = reference.partition(":")
    try:
        return getattr(importlib.import_module(module), name)
    except Exception as error:
        said = f"{type(error).__name__}: {error}"
        raise SpecError(f"Pipeline.{field}: {reference!r} cannot be imported: {said}") from error
