"""`python -m tests.constraints [PYTEST ARGUMENTS]`: run the format and acceptance tests under Airflow's constraints.

`--lock` updates this folder's lock and the lock of the adoption tests.
"""

import re
import sys
import tempfile
from pathlib import Path

from tests.constraints import LOCK, PINS, PYTHON
from tests.environments import ROOT, install, run_pytest, write_lock


def update_locks() -> None:
    pins = PINS.read_text()
    (spark,) = re.findall(r"^pyspark-client(==.*)", pins, re.MULTILINE)
    # pyiceberg is installed in a second step, and the other two are the checkout's installers.
    pins = re.sub(r"^(pyiceberg|uv|setuptools)==.*", "", pins, flags=re.MULTILINE)
    with tempfile.TemporaryDirectory() as directory:
        file, adoption = Path(directory, "constraints.txt"), ROOT / "tests" / "adoption"
        file.write_text(f"{pins}pyspark{spark}\n")
        write_lock(LOCK, PYTHON, "-c", file, "--all-extras", "--group", "test", "--group", "platforms")
        write_lock(adoption / LOCK.name, PYTHON, adoption / "requirements.in", "-c", file, "--extra", "spark")


if __name__ == "__main__":
    if sys.argv[1:] == ["--lock"]:
        update_locks()
    else:
        run_pytest(install(LOCK, PYTHON, ".jars/iceberg/.installed"), "tests/formats tests/acceptance", *sys.argv[1:])
