"""`upkeep=` is off by default, stays out of the hash and adds a DAG."""

import runpy
from functools import partial
from types import SimpleNamespace

import pytest

from ratchet import Append, DeltaLake, Iceberg, Json, Pipeline, Topic
from ratchet.airflow import dags
from ratchet.dev.stack import CHECKOUT
from ratchet.errors import SpecError


def spec_with(**destination) -> Pipeline:
    sink = Append("rows", columns="id bigint", **destination)
    return Pipeline(name="orders", source=Topic("t", value=Json("id bigint")), sinks=[sink])


@pytest.mark.parametrize("mode", ["to", "into"])
@pytest.mark.parametrize("lake", [partial(DeltaLake, "/lake/t"), partial(Iceberg, "a.t", catalog="c")])
def test_the_option_is_not_hashed(lake, mode):
    assert lake().upkeep is False
    assert spec_with(**{mode: lake()}).code_hash == spec_with(**{mode: lake(upkeep=True)}).code_hash
    with pytest.raises(SpecError, match="upkeep: .*boolean"):
        lake(upkeep="daily")


@pytest.mark.parametrize(("upkeep", "wanted"), [(False, None), (True, None), (True, "ratchet-optimize")])
def test_the_dag_exists_only_with_upkeep(monkeypatch, upkeep, wanted):
    specs = {"orders": spec_with(to=DeltaLake("/lake/t", upkeep=upkeep))}
    for module in ("ratchet.airflow.dags", "ratchet.spec.loading"):
        monkeypatch.setattr(f"{module}.read_specs", lambda: (specs, []))
    for module in ("ratchet.airflow.dags", "airflow.sdk"):
        monkeypatch.setattr(f"{module}.get_parsing_context", lambda: SimpleNamespace(dag_id=wanted))
    for defined in (dags.create_dags(), runpy.run_path(str(CHECKOUT / "dags" / "ratchet_dags.py"))):
        assert ("ratchet-optimize" in defined, "orders" in defined) == (upkeep, not wanted)
