"""Every lookup in the page's spec cache checks all spec files, so a list must not make one for each pipeline."""

from unittest.mock import Mock

import pytest

from ratchet import Append, Json, Pipeline, Topic


@pytest.mark.all
def test_source_differences_check_the_files_once(monkeypatch):
    from ratchet.page import pipelines, queries

    source = Topic("t", value=Json("v int"))
    specs = {name: Pipeline(name=name, source=source, sinks=[Append(name, columns="v int")]) for name in "abc"}
    cache = pipelines.Pipelines()
    monkeypatch.setattr(cache, "specs", lookup := Mock(return_value=specs))
    monkeypatch.setattr(queries, "readable", lambda _, names: set(names))
    assert queries.all_source_differences(cache, None).status_code == 200
    assert lookup.call_count == 1
