"""The layers that are uploaded to Spark Connect, and their store on an executor."""

import os
import sys
import tarfile
from dataclasses import replace

import pytest

from ratchet import Append, Iceberg, Json, Pipeline, Topic
from ratchet.errors import OtherCode
from ratchet.spark.deployment import archive
from ratchet.spark.upload.launcher import SUFFIX, install
from ratchet.spark.upload.layers import Environment, Layer


def spec(**sink):
    sinks = [Append("rows", columns="a int", **sink)]
    return Pipeline(name="p", source=Topic("t", value=Json("a int")), transform="shop.etl:run", sinks=sinks)


@pytest.fixture
def project(tmp_path, monkeypatch):
    files = {
        "shop/etl.py": "from vendor import rates",
        "site-packages/vendor/rates.py": "",
        "site-packages/vendor/unused.py": "",
    }
    for name in ("rates", "unused"):
        files[f"site-packages/{name}-1.dist-info/METADATA"] = f"Name: {name}\nVersion: 1\n"
        files[f"site-packages/{name}-1.dist-info/RECORD"] = f"vendor/{name}.py,sha256=a,0\n"
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    monkeypatch.setattr(sys, "path", [str(tmp_path), str(tmp_path / "site-packages"), *sys.path])
    monkeypatch.delitem(sys.modules, "shop", raising=False)
    return tmp_path


@pytest.mark.slow
@pytest.mark.all(except_first=True)
@pytest.mark.parametrize(
    ("file", "changed"),
    [
        ("site-packages/rates-1.dist-info/RECORD", {"key", "packages"}),
        ("shop/etl.py", {"key", "project"}),
        ("shop/rates.csv", {"key", "project"}),
        ("shop/.env", set()),
    ],
)
def test_a_change_renames_only_its_layer(project, file, changed):
    def names():
        environment = Environment(spec())
        return {f"key-{environment.key}", environment.project.name, *(each.name for each in environment.libraries)}

    before = names()
    with (project / file).open("a") as stream:
        stream.write("\nmore,more,0")
    assert {name.partition("-")[0] for name in names() - before} == changed


def test_extras_and_imported_parts_of_namespaces_are_packed(project):
    names = archive.contents_for([spec(into=Iceberg("shop.rows", catalog="lake"))]).distributions.keys()
    assert {"pyiceberg", "pyiceberg-core", "rates"} <= names
    assert not {"deltalake", "unused"} & names


@pytest.mark.all
@pytest.mark.parametrize("is_installed", [False, True])
def test_credentials_are_not_packed(project, is_installed):
    marker = "-----BEGIN PRIVATE KEY-----"
    secrets = {"shop/client.key": "", "shop/kafka.keytab": "", "shop/account.json": marker, "shop/tls/id.pem": marker}
    others = {"shop/etl.py": f"MARKER = '{marker}'", "shop/ca.pem": "-----BEGIN CERTIFICATE-----", "shop/a.csv": ""}
    files, root = secrets | others, project / "site-packages" if is_installed else project
    if is_installed:
        (project / "shop").rename(root / "shop")
        record = "".join(f"{name},sha256=a,0\n" for name in files)
        files |= {"shop-1.dist-info/RECORD": record, "shop-1.dist-info/METADATA": "Name: shop\nVersion: 1\n"}
    for name, text in files.items():
        (root / name).parent.mkdir(exist_ok=True)
        (root / name).write_text(text)

    def packed(target):
        with tarfile.open(target) as tar:
            return {name.partition("/")[2] for name in tar.getnames() if "/shop/" in name}

    environment = Environment(spec())
    for layer in [environment.project, *(each for each in environment.libraries if each.name.startswith("packages"))]:
        environment.write(layer, project / "layer")
        assert packed(project / "layer") == others.keys()
    contents = archive.contents_for([spec()])
    assert contents.credentials == sorted(secrets)
    # The other distributions would take a minute to pack.
    distributions = {name: each for name, each in contents.distributions.items() if name == "shop"}
    archive.write(replace(contents, distributions=distributions), project / "archive.tar.gz")
    assert packed(project / "archive.tar.gz") == others.keys()


def test_an_edit_during_packing_is_refused(project):
    environment = Environment(spec())
    (project / "shop/etl.py").write_text("")
    with pytest.raises(OtherCode, match="changed while"):
        environment.write(environment.project, project / "layer")


@pytest.mark.all
def test_a_package_upgraded_during_packing_is_not_cached(project):
    environment = Environment(spec())
    _, packages, _ = environment.libraries
    (project / "site-packages/rates-1.dist-info/RECORD").write_text("vendor/rates.py,sha256=b,0")
    with pytest.raises(OtherCode, match="changed while"):
        environment.write(packages, project / "layer")
    assert not (project / "layer").exists()


def test_the_store_repairs_layers_and_deletes_only_unused_ones(project):
    store, upload = project / "store", project / f"project-a.1{SUFFIX}"
    assert install(store, ["project-a"], project) == ["project-a"]
    Layer("project-a", lambda: [("etl.py", project / "shop/etl.py")]).write(upload)
    assert install(store, ["project-a"], project) == []
    (store / "project-a/code/etl.py").unlink()
    install(store, ["project-a"], project)
    assert (store / "project-a/code/etl.py").read_text() == "from vendor import rates"
    upload.unlink()
    assert install(store, ["project-a"], project) == []
    for name in ("project-old", "project-recent"):
        (store / name).mkdir()
    for name in ("project-a", "project-old"):
        os.utime(store / name, (0, 0))
    install(store, [], project)
    assert sorted(os.listdir(store)) == ["lock", "project-a", "project-recent"]
