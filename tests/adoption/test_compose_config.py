"""Docker Compose accepts the compose file with the documented secrets. No Docker engine is involved."""

import json
import shutil

import pytest

from ratchet.dev.stack import CHECKOUT

from .installation import code_blocks, run


@pytest.mark.all
@pytest.mark.skipif(not shutil.which("docker-compose"), reason="needs docker-compose, which conda-forge has")
def test_docker_compose_accepts_the_file(tmp_path):
    shutil.copy(CHECKOUT / "docker-compose.yml", tmp_path)
    run("bash", "-euc", code_blocks("operations/deploy.md", "## With Docker Compose")[0], cwd=tmp_path)
    services = json.loads(run("docker-compose", "config", "--format", "json", cwd=tmp_path))["services"]
    assert {"postgres", "kafka", "spark", "api-server", "scheduler"} <= set(services)


@pytest.mark.all
@pytest.mark.skipif(not shutil.which("docker-compose"), reason="needs docker-compose, which conda-forge has")
def test_an_edited_config_recreates_only_its_service(tmp_path):
    text = (CHECKOUT / "docker-compose.yml").read_text()
    run("bash", "-euc", code_blocks("operations/deploy.md", "## With Docker Compose")[0], cwd=tmp_path)
    hashes = []
    for version in (text, text.replace("spark.driver.memory 2g", "spark.driver.memory 3g")):
        (tmp_path / "docker-compose.yml").write_text(version)
        hashes.append(set(run("docker-compose", "config", "--hash", "*", cwd=tmp_path).splitlines()))
    assert [line.split()[0] for line in hashes[1] - hashes[0]] == ["spark"]
