"""Old import paths resolve to the current objects, and cost nothing until they are used."""

from __future__ import annotations

import pickle
from importlib import import_module, resources

import pytest

import ratchet
from ratchet.aliases import ALIASES
from tests.upgrade.releases import CHECKOUT, python


@pytest.mark.parametrize("old_path", ALIASES)
def test_alias_is_the_current_object(old_path: str) -> None:
    alias, module = ALIASES[old_path], import_module(old_path)
    if isinstance(alias, str):
        assert module is import_module(alias)
        assert module.__spec__ is not None and module.__spec__.name == alias
        return
    for name, location in alias.items():
        new_path, _, new_name = location.partition(":")
        assert getattr(module, name) is vars(import_module(new_path))[new_name or name]


def test_star_import_and_unpickling_use_aliases() -> None:
    namespace: dict[str, object] = {}
    exec("from ratchet.pipeline import *", namespace)
    assert namespace["Upsert"] is ratchet.Upsert
    assert pickle.loads(b"cratchet.pipeline\nTopic\n.") is ratchet.Topic


@pytest.mark.parametrize("module", ["ratchet", "ratchet.pipeline", "ratchet.specs", "ratchet.ledger"])
def test_unknown_name_is_an_import_error(module: str) -> None:
    with pytest.raises(ImportError, match="cannot import name 'missing'"):
        exec(f"from {module} import missing")


def test_package_with_moved_names_keeps_its_resources() -> None:
    assert (resources.files("ratchet.ledger") / "migrations" / "script.py.mako").is_file()


@pytest.mark.slow
def test_aliases_are_lazy_and_survive_reimporting_the_package() -> None:
    program = """
import sys, ratchet
for name in [name for name in sys.modules if name.startswith("ratchet")]:
    del sys.modules[name]
import ratchet.pipeline
print(ratchet.pipeline.Json is ratchet.Json, {"ratchet.specs", "ratchet.legacy", "pyspark"} & set(sys.modules))
print(sum(type(finder).__module__ == "ratchet.aliases" for finder in sys.meta_path))
"""
    assert python(CHECKOUT, "-c", program).split() == ["True", "set()", "1"]
