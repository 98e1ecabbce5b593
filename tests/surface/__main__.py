"""`python -m tests.surface` adds new parts of the public surface to the snapshot. It never removes an entry."""

import os
import sys
from tempfile import TemporaryDirectory

from .facts import extend
from .sections import SECTIONS, file_of


def main() -> str | None:
    """Extend each compatible section, and return the incompatibilities of the others."""
    # Importing Airflow writes into its home directory.
    with TemporaryDirectory() as os.environ["AIRFLOW_HOME"]:
        problems = [problem for name, section in SECTIONS.items() for problem in extend(file_of(name), section())]
    return "\n".join(problems) or None


if __name__ == "__main__":
    sys.exit(main())
