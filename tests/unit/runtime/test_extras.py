"""A missing extra is reported with its install command, and nothing else depends on an extra."""

import json
import subprocess
import sys
from importlib.metadata import PathDistribution, version
from pathlib import Path

import pytest

from ratchet import Append, CloudEvents, DeltaLake, Iceberg, Json, Pipeline, Protobuf, Topic, extras
from ratchet.errors import RatchetError

OPTIONAL = sorted({module for modules in extras.MODULES.values() for module in modules})
JSON = Json("id bigint")
PROTOBUF = Protobuf("id bigint", registry="registry")
DELTA = DeltaLake("/lake/orders")
ICEBERG = Iceberg("shop.orders", catalog="catalog")


def pipeline(value=JSON, to=()):
    return Pipeline(
        name="orders", source=Topic("orders", value=value), sinks=[Append("orders", columns="id bigint", to=to)]
    )


@pytest.fixture
def plain_install(monkeypatch):
    for module in OPTIONAL:
        monkeypatch.setitem(sys.modules, module, None)


@pytest.mark.parametrize(
    ("spec", "missing"),
    [
        (pipeline(to=DELTA), "delta"),
        (pipeline(to=ICEBERG), "iceberg"),
        (pipeline(CloudEvents("type string", data=PROTOBUF)), "protobuf"),
        (pipeline(PROTOBUF, [ICEBERG, DELTA]), "delta,iceberg,protobuf"),
    ],
)
def test_one_command_installs_all_that_a_spec_lacks(spec, missing, request):
    extras.check_spec(spec)
    request.getfixturevalue("plain_install")
    extras.check_spec(pipeline())
    with pytest.raises(RatchetError, match=rf"Pipeline 'orders' needs .* install .*\[{missing}\]"):
        extras.check_spec(spec)


def test_the_pyiceberg_of_airflows_constraints_counts_as_missing(monkeypatch):
    monkeypatch.setattr("pyiceberg.__version__", "0.11.1")
    with pytest.raises(RatchetError, match=r"install .*\[iceberg\]"):
        extras.check_spec(pipeline(to=ICEBERG))


def test_a_spec_that_compiles_a_schema_gives_the_command(plain_install):
    with pytest.raises(RatchetError, match=r"install .*\[protobuf\]"):
        Protobuf("id bigint", schema='syntax = "proto3"; message NoExtra { int64 id = 1; }', message="NoExtra")


@pytest.mark.parametrize(("destination", "extra"), [(DELTA, "delta"), (ICEBERG, "iceberg")])
def test_opening_a_destination_gives_the_command(plain_install, destination, extra):
    with pytest.raises(RatchetError, match=rf"install .*\[{extra}\]"):
        destination.open(None, "").__enter__()


def test_the_command_keeps_pyspark_equal_to_its_client(plain_install):
    with pytest.raises(RatchetError, match=rf"\[demo\].* pyspark=={version('pyspark-client')}$"):
        extras.require("demo", "ratchet demo")


@pytest.mark.parametrize(
    ("source", "installer", "command"),
    [
        ({"url": "file:///w/r.whl"}, "pip", "pip install 'airflow-provider-ratchet[delta] @ file:///w/r.whl'"),
        ({"url": "file:///my%20src", "dir_info": {"editable": True}}, "uv", "uv pip install -e '/my src[delta]'"),
        (
            {"url": "https://example.org/r", "vcs_info": {"vcs": "git", "commit_id": "abc"}, "subdirectory": "lib"},
            "pip",
            "pip install 'airflow-provider-ratchet[delta] @ git+https://example.org/r@abc#subdirectory=lib'",
        ),
        (
            {"url": "file:///src", "vcs_info": {"vcs": "git", "commit_id": "abc"}},
            "pip",
            "pip install 'airflow-provider-ratchet[delta] @ git+file://localhost/src@abc'",
        ),
        (None, "pip", "pip install '/path/to/ratchet[delta]'"),
    ],
)
def test_the_command_uses_the_source_of_the_installation(source, installer, command, tmp_path, monkeypatch):
    (tmp_path / "INSTALLER").write_text(installer)
    if source:
        (tmp_path / "direct_url.json").write_text(json.dumps(source))
    monkeypatch.setattr(extras, "distributions", lambda name: [PathDistribution(tmp_path)])
    assert extras.install_command(["delta"]) == command


@pytest.mark.all
def test_only_the_lake_backends_and_the_demo_import_an_extra(tmp_path, monkeypatch):
    package = Path(extras.__file__).parent
    modules = [
        ".".join(path.relative_to(package.parent).with_suffix("").parts)
        for path in sorted(package.rglob("[a-z]*.py"))
        if not {"migrations", "node_modules"} & set(path.parts)
    ]
    script = f"""
import importlib, sys
sys.modules.update(dict.fromkeys({OPTIONAL}))
for module in {modules}:
    try:
        importlib.import_module(module)
    except Exception as error:
        print("FAILED", module, error)
"""
    monkeypatch.setenv("AIRFLOW_HOME", str(tmp_path))
    output = subprocess.run([sys.executable, "-c", script], capture_output=True, text=True, check=True).stdout
    failed = {line.split()[1] for line in output.splitlines() if line.startswith("FAILED")}
    iceberg = (
        "catalog",
        "client",
        "deletes",
        "files",
        "login",
        "marks",
        "publisher",
        "reader",
        "staging",
        "types",
        "expiry",
        "history",
    )
    delta = ("client", "compaction", "files", "log", "publisher", "reader", "relocation", "statistics", "vacuum")
    backends = [f"iceberg.{name}" for name in iceberg] + [f"delta_lake.{name}" for name in delta]
    assert failed == {f"ratchet.destinations.{name}" for name in backends} | {"ratchet.dev.demo.publisher"}, output
    assert "iceberg.catalog An Iceberg destination needs the iceberg extra" in output
