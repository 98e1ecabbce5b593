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
