"""`python -m tests.oldest [PYTEST ARGUMENTS]`: run the ledger, Kafka and acceptance tests on the oldest versions.

`--lock` updates this folder's lock from the lower bounds in pyproject.toml.
"""

import os
import sys
from pathlib import Path

from tests.environments import install, run_pytest, write_lock
from tests.oldest import broker, postgres

LOCK = Path(__file__).with_name("requirements.txt")
PYTHON = "3.11"


def run_tests(arguments: list[str]) -> None:
    if not (postgres.PROGRAMS / "postgres").exists():
        sys.exit(
            f"PostgreSQL {postgres.MAJOR} is not in {postgres.PROGRAMS}. Install it (Debian: apt-get install "
            f"postgresql-{postgres.MAJOR}), or set RATCHET_POSTGRES_BIN to the folder of its programs."
        )
    copy = install(LOCK, PYTHON, f"{broker.JARS}/.installed")
    os.environ["RATCHET_POSTGRES_BIN"] = str(postgres.link_programs(copy / ".postgres"))
    paths = "tests/oldest/kafka_suite.py tests/ledger tests/acceptance"
    run_pytest(copy, paths, "-p", "tests.oldest.plugin", *arguments)


if __name__ == "__main__":
    if sys.argv[1:] == ["--lock"]:
        write_lock(LOCK, PYTHON, "--resolution", "lowest-direct", "--extra", "all", "--group", "test")
    else:
        run_tests(sys.argv[1:])
