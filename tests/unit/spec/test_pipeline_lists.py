"""Spec modules that define PIPELINES."""

from uuid import uuid4

import pytest

from ratchet.spec.loading import load_pipeline, read_specs

HEADER = """from ratchet import Append, Json, Pipeline, Topic
def spec(name, table=None):
    return Pipeline(name=name, source=Topic(name, value=Json("n int")), sinks=[Append(table or name, columns="n int")])
"""


@pytest.mark.parametrize(
    ("source", "names", "fault"),
    [
        ("PIPELINES = [spec('a'), spec('b')]", "ab", None),
        ("PIPELINES = {'x': spec('a')}", "a", None),
        ("PIPELINE = spec('m'); PIPELINES = PIPELINE, None", "m", None),
        ("PIPELINES = {'test': spec('b'), 'live': spec('m')}; PIPELINE = PIPELINES['live']", "m", None),
        ("PIPELINE = spec('m'); PIPELINES = iter('ab')", "m", None),
        ("from . import z; PIPELINES = [z.PIPELINE, spec('a')]", "a", None),
        ("PIPELINES = ['a', 'b']", "", None),
        ("PIPELINES = [spec('a'), None]", "", "not a list of pipelines"),
        ("PIPELINES = map(spec, 'ab')", "", "not a list of pipelines"),
        ("PIPELINES = [spec('a'), spec('a', 'b')]", "a", "'a' already exists"),
        ("PIPELINES = [spec('a'), spec('b', 'a')]", "a", "belongs to pipeline 'a'"),
    ],
)
def test_pipeline_list(tmp_path, monkeypatch, source, names, fault):
    package = tmp_path / f"specs_{uuid4().hex}"
    package.mkdir()
    for module, text in {"__init__": "", "m": source, "z": "PIPELINE = spec('z')"}.items():
        (package / f"{module}.py").write_text(HEADER + text)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setenv("RATCHET_PIPELINES", package.name)
    specs, faults = read_specs()
    assert sorted(specs) == [*names, "z"]
    assert [fault in each for each in faults] == ([True] if fault else [])
    assert all(load_pipeline(name) is spec for name, spec in specs.items())
