"""Existing specs keep the hashes that version 0.1.0 stored in ledgers."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

import pytest

from tests.upgrade import hashed_specs
from tests.upgrade.releases import CHECKOUT, FORMAT_2, extract, python

PINNED = json.loads(Path(__file__).with_name("hashes.json").read_text())

WITH_NEW_FIELD = """
import json
import ratchet as r
from tests.upgrade.hashed_specs import COLUMNS, UserFormat, hashes, pipeline

def at_each_level(**new):
    return [spec.plan_hash for spec in (
        pipeline(source=r.Topic("orders", value=r.Json(COLUMNS), **new)),
        pipeline(source=r.Topic("orders", value=UserFormat(COLUMNS, **new))),
        pipeline(source=r.Topic("orders", value=r.Json(COLUMNS), key=r.Json("k int", **new))),
        pipeline(source=r.Topic("orders", value=r.CloudEvents("type string", data=r.Json(COLUMNS, **new)))),
        pipeline(sinks=[r.Append("first", columns=COLUMNS), r.Append("second", columns=COLUMNS, **new)]),
        pipeline(gates=[r.MaxDeadLetters(0.5, **new)]),
    )]

print(json.dumps([hashes(), at_each_level(), at_each_level(new_field=7), at_each_level(new_field=None)]))
"""


def test_hashes_are_unchanged() -> None:
    assert hashed_specs.hashes() == PINNED, "Do not update hashes.json. See CONTRIBUTING.md."


@pytest.mark.all
def test_pinned_hashes_are_those_of_the_release(tmp_path: Path) -> None:
    assert json.loads(python(extract(FORMAT_2, tmp_path, "include"), hashed_specs.__file__)) == PINNED


@pytest.mark.slow
def test_new_field_changes_the_hash_only_when_it_differs_from_its_default(tmp_path: Path) -> None:
    """A copy of the package gets a new field in the base class of all declarations."""
    package = tmp_path / "include" / "ratchet"
    shutil.copytree(CHECKOUT / "include" / "ratchet", package, ignore=shutil.ignore_patterns("page"))
    base = package / "spec" / "declaration.py"
    base.write_text(base.read_text().replace("    model_config =", "    new_field: int | None = 7\n    model_config ="))
    existing, unset, default, changed = json.loads(python(tmp_path, "-c", WITH_NEW_FIELD))
    assert existing == PINNED
    assert default == unset
    assert len({*unset, *changed}) == 12
