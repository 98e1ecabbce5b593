"""The checks that a release must pass, and the steps into which each is divided."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from .results import JOURNAL


@dataclass(frozen=True)
class Step:
    name: str
    command: str
    """A shell command. It gets $PY and $HARNESS (a hash with tests/proof)."""
    figures: Mapping[str, str] = field(default_factory=dict)
    """For each label, a pattern whose last match in the output captures a number. The first must match."""


Checks = Mapping[str, list[Step]]
_PYTEST = {"tests": r"(\d+) passed", "skipped": r"(\d+) skipped"}
_JOURNAL = {
    "tests": r"^journal: (\d+) passed",
    "skipped": r"^journal: .* (\d+) skipped",
    "passed on an earlier build": r"^journal: .* (\d+) passed on an earlier build",
}


def _parts(count: int, command: str, figures: Mapping[str, str]) -> list[Step]:
    return [Step(str(n), command.format(n=n), figures) for n in range(1, count + 1)]


CHECKS: Checks = {
    "test-all": [
        # Parts would restart shared servers and leave processes idle, so this step resumes from a journal instead.
        Step("locked", f"make test-locked JOURNAL={JOURNAL}", _JOURNAL),
        Step("platforms", "make test-platforms", _PYTEST),
    ],
    "test-oldest": _parts(1, "make test-oldest", _PYTEST),
    "model": _parts(
        1, "make model", {"scenarios": r"(\d+) of \d+ scenarios hold", "bugs found": r"(\d+) of \d+ plants are caught"}
    ),
    "simulate": _parts(
        4,
        '"$PY" -m tests.proof.simulate --schedules 250 --seed {n}0{n} --unshrunk',
        {"schedules": r"([\d,]+) finished", "snapshots": r"([\d,]+) snapshots"},
    ),
    "operations": _parts(
        4,
        '"$PY" -m tests.operations --seeds $(seq {n} 4 300)',
        {"sequences": r"^(\d+) sequences,", "steps": r"sequences, ([\d,]+) steps"},
    ),
    # Every further part would restart the servers for the steps of a first run, so this one resumes by point instead.
    "kill-points": _parts(
        1,
        'RATCHET_PROOF_KEY="$HARNESS" PART=1/4 MINUTES=240 "$PY" -m tests.proof.points',
        {"points": r"(\d+) in this part"},
    ),
    "planted": _parts(
        1, "seq 2 | xargs -P 2 -I % env PART=%/2 make planted", {"bugs found": r"(\d+) of \d+ bugs were found"}
    ),
    "campaign": _parts(
        1,
        "PART=1/10 make campaign",
        {"faults": r"([\d,]+) faults, [\d,]+ records in", "records": r"([\d,]+) records in \d+ pipelines"},
    ),
}
