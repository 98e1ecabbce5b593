"""The wheel's contents, its demo, and the upgrade from the 0.1.0 wheel."""

import json
import shutil
import zipfile

import pytest

from ratchet.dev.stack import CHECKOUT
from tests.environments import find_python

from .installation import Shell, build_wheel, code_blocks, run

STATE = """python - <<'END' | tail -n 1
import json
from airflow.dag_processing.dagbag import BundleDagBag
from airflow.plugins_manager import get_plugin_info
from ratchet.spec.loading import load_pipelines

bag = BundleDagBag("dags", bundle_path="dags")
hashes = {name: spec.code_hash for name, spec in load_pipelines().items()}
print(json.dumps([sorted(bag.dags), bag.import_errors, hashes, [each["name"] for each in get_plugin_info()]]))
END"""


def test_the_wheel_holds_the_whole_ratchet_package_and_nothing_else(wheel):
    with zipfile.ZipFile(wheel) as archive:
        shipped = {name for name in archive.namelist() if ".dist-info/" not in name}
    source = CHECKOUT / "include"
    files = {str(file.relative_to(source)) for file in source.glob("ratchet/**/[!.]*") if file.is_file()}
    assert shipped == {name for name in files if "__pycache__" not in name and "/page/web/" not in name}
    assert wheel.name.startswith("airflow_provider_ratchet-")


@pytest.mark.all
@pytest.mark.timeout(1200)
def test_the_demo_runs_from_a_git_url_on_the_newest_versions(scratch):
    shell = Shell.create(scratch / "git-demo", CHECKOUT / "tests/newest/requirements.txt", find_python("3.13"))
    commit = run("git", "rev-parse", "HEAD", cwd=CHECKOUT).strip()
    shell.env["SOURCE"] = f"airflow-provider-ratchet[demo] @ git+file://localhost{CHECKOUT}@{commit}"
    assert "all equal" in shell.run('pip install --no-build-isolation "$SOURCE"; CI=true ratchet demo')


@pytest.mark.all
@pytest.mark.timeout(1200)
def test_the_demo_runs_in_an_empty_directory(scratch, wheel):
    shell = Shell.create(scratch / "wheel-demo", CHECKOUT / "requirements.txt")
    shell.env["SOURCE"] = str(wheel)
    assert "all equal" in shell.run('pip install "${SOURCE}[demo]"; CI=true ratchet demo')


@pytest.mark.all
@pytest.mark.timeout(900)
def test_the_documented_upgrade_from_the_old_wheel_keeps_specs_and_dags(scratch, wheel):
    shell, old = Shell.create(scratch / "old-wheel", CHECKOUT / "requirements.txt"), scratch / "old-source"
    run("git", "archive", "--output", scratch / "old.zip", "c728133", cwd=CHECKOUT)
    shutil.unpack_archive(scratch / "old.zip", old)
    for folder in ("dags", "plugins"):
        shutil.copytree(old / folder, shell.directory / folder)
    shell.env |= {"OLD": str(build_wheel(old)), "SOURCE": str(wheel), "AIRFLOW_HOME": str(shell.directory)}
    shell.env["AIRFLOW__CORE__LOAD_EXAMPLES"] = "False"
    written = shell.run("pip install --no-deps \"$OLD\"; ratchet init orders --columns 'id bigint' --transform --yes")
    assert "site-packages/pipelines/orders.py" in written
    before = json.loads(shell.run(STATE))
    assert before[:2] == [["aircraft", "flights", "maintenance", "orders"], {}]

    shell.run("".join(code_blocks("install.md", "## Upgrade from the 0.1.0 wheel")))

    assert json.loads(shell.run(STATE)) == before
    assert "airflow-provider-ratchet" in shell.run("pip check; ! pip show ratchet; airflow providers list -o plain")
    assert "dags/pipelines/refunds.py" in shell.run("ratchet init refunds --columns 'id bigint' --yes")
    assert not (shell.directory / "dags/ratchet_dags.py").exists(), "the copied files create the DAGs already"
