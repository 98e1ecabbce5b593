"""`python -m tests.newest [PYTEST ARGUMENTS]`: run the Spark and acceptance tests on the newest supported versions.

`--lock` upgrades this folder's lock.
"""

import sys
from pathlib import Path

from tests.environments import install, run_pytest, write_lock

LOCK = Path(__file__).with_name("requirements.txt")
PYTHON = "3.14"

if __name__ == "__main__":
    if sys.argv[1:] == ["--lock"]:
        write_lock(LOCK, PYTHON, "--upgrade", "--extra", "all", "--group", "test")
    else:
        run_pytest(install(LOCK, PYTHON), "tests/spark tests/acceptance", *sys.argv[1:])
