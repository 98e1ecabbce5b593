"""Loading one pipeline imports no other pipeline's module."""

from __future__ import annotations

import sys
from uuid import uuid4

import pytest

from ratchet.errors import SpecError
from ratchet.spec.loading import load_pipeline, read_specs

SPEC = """from ratchet import *
PIPELINE = Pipeline(
    name={name}, source=Topic("t", value=Json("a int")), sinks=[Append("{module}", columns="a int")]
)
"""


@pytest.mark.parametrize(
    ("names", "imported"),
    [
        ({"a": "'other'", "b": '"orders"', "c": '"orders_eu"'}, {"b"}),
        ({"a": "'ord' + 'ers'", "b": "'other'"}, {"a"}),
        ({"a": "'ORDERS'.lower()", "b": "'orders'"}, {"a", "b"}),
        ({"orders": "'other'", "b": "'orders'", "c": "'third'"}, {"orders", "b"}),
    ],
)
def test_a_pipeline_is_found_in_a_module_with_another_name(tmp_path, monkeypatch, names, imported):
    package = tmp_path / f"specs_{uuid4().hex}"
    package.mkdir()
    for module, name in names.items():
        (package / f"{module}.py").write_text(SPEC.format(name=name, module=module))
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setenv("RATCHET_PIPELINES", package.name)
    spec = load_pipeline("orders")
    assert {module for module in names if f"{package.name}.{module}" in sys.modules} == imported
    assert spec is read_specs()[0]["orders"]


@pytest.mark.parametrize(
    ("module", "name", "expected"),
    [
        ("orders", "'ord' + 'ers'", r"^\w+\.orders: Json.timezone: (?!.*(another|Known))"),
        ("shop", "'orders'", r"^\w+\.shop: Json.timezone: (?!.*(another|Known))"),
        ("shop", "'ord' + 'ers'", r"^\w+\.shop: Json.timezone: .* defines pipeline 'orders'. Known pipelines: good$"),
        ("shop", "'other'", r"^there is no pipeline 'orders'. Known pipelines: good; .*shop: Json.timezone"),
    ],
)
def test_a_broken_specs_own_error_comes_first(tmp_path, monkeypatch, module, name, expected):
    package = tmp_path / f"specs_{uuid4().hex}"
    package.mkdir()
    (package / "good.py").write_text(SPEC.format(name="'good'", module="good"))
    for file, declared in ((module, name), ("another", "'another'")):
        broken = SPEC.format(name=declared, module=file).replace('Json("a int")', 'Json("a int", timezone="Mars")')
        (package / f"{file}.py").write_text(broken)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setenv("RATCHET_PIPELINES", package.name)
    with pytest.raises(SpecError, match=expected):
        load_pipeline("orders")
