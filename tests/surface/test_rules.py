"""The comparison reports breaking changes and accepts additions."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable
from pathlib import Path
from typing import Any, Literal

import pytest
import typer
from pydantic import Field, create_model

from . import json_schema, python_api
from .facts import Surface, extend, incompatibilities, read
from .sections import describe_command


def function(value: object) -> Surface:
    return {"f": set(python_api.describe(value))}


def interface(**methods: Callable[..., object]) -> Surface:
    return function(type("Port", (ABC,), {name: abstractmethod(method) for name, method in methods.items()}))


def spec(**fields: Any) -> Surface:
    return python_api.fields_of(create_model("Spec", **fields), "Spec")


def command(callback: Callable[..., object]) -> Surface:
    app = typer.Typer()
    app.command("run")(callback)
    return describe_command("run", typer.main.get_command(app))


def output(**fields: Any) -> Surface:
    return json_schema.output("$", create_model("Outer", rows=list[create_model("Row", **fields)]).model_json_schema())


def body(**fields: Any) -> Surface:
    schema = create_model("Body", **fields).model_json_schema()
    return json_schema.request("$", schema, schema)


@pytest.mark.parametrize(
    ("narrow", "wide", "problem"),
    [
        (function(lambda a: 0), function(lambda a, b=1: 0), "f: no longer takes b="),
        (function(lambda a: 0), function(lambda a=1: 0), "f: now requires a"),
        (function(lambda *, a: 0), function(lambda a: 0), "f: no longer takes a at 0"),
        (interface(close=lambda self: 0), interface(), "f: now requires implementing close(self)"),
        (spec(), spec(a=(int, 1)), "Spec.a: removed"),
        (spec(a=Literal["x"]), spec(a=Literal["x", "y"]), "Spec.a: no longer accepts 'y'"),
        (spec(a=(int, Field(le=8))), spec(a=(int, Field(le=32))), "Spec.a: now requires value <= 8"),
        (spec(a=(int, Field(ge=5))), spec(a=(int, Field(ge=1))), "Spec.a: now requires value >= 5"),
        (command(lambda: 0), command(lambda since="1": 0), "run --since: removed"),
        (output(a=int), output(a=int, b=str), "$.rows[].b: removed"),
        (output(a=int | None), output(a=int), "$.rows[].a: now may be null"),
        (output(a=(int, 1)), output(a=int), "$.rows[].a: now may be absent"),
        (body(a=int), body(a=int | None), "$.a: no longer accepts null"),
    ],
)
def test_widening_passes_and_narrowing_fails(narrow: Surface, wide: Surface, problem: str) -> None:
    assert list(incompatibilities(narrow, wide)) == []
    assert problem in list(incompatibilities(wide, narrow))


@pytest.mark.parametrize(
    ("old", "new", "problem"),
    [
        (function(lambda a: 0), function(lambda a, *, b: 0), "f: now requires b"),
        (function(lambda a, b: 0), function(lambda b, a: 0), "f: no longer takes a at 0"),
        (spec(), spec(a=int), "Spec: now requires a"),
        (spec(a=(int, 1)), spec(a=(int, 2)), "Spec.a: no longer defaults to 1"),
        (command(lambda: 0), command(lambda name: 0), "run: now requires $1"),
        (body(), body(a=int), "$: now requires a"),
    ],
)
def test_new_requirement_or_changed_meaning_fails(old: Surface, new: Surface, problem: str) -> None:
    assert problem in list(incompatibilities(old, new))


def test_updating_only_adds_and_cannot_hide_a_break(tmp_path: Path) -> None:
    file = tmp_path / "section.json"
    assert extend(file, {"f": {"requires a"}}) == []
    assert extend(file, {"f": {"defaults a to 1"}, "g": set()}) == []
    assert extend(file, {"f": {"defaults a to 1", "requires b"}}) == ["f: now requires b", "g: removed"]
    assert read(file) == {"f": {"defaults a to 1"}, "g": set()}
