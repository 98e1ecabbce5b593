"""`make campaign`: a thousand random faults while ten million records pass through eight pipelines.

`SEED=7 PART=2/10 make campaign` does one part of ten, with a tenth of both, in about an hour; a part that is done
is not done again. The report joins all parts of a commit and a seed. FAULTS and RECORDS ask for other numbers.
MINUTES is the time over which the records of a part are produced. SPECULATION=1 runs Spark on a standalone cluster
that duplicates slow tasks. PIPELINES=mirror,payments loads only those pipelines.
"""

from __future__ import annotations

import os
import shutil
import sys
import time

from ratchet.dev.stack import CHECKOUT
from tests.proof.parts import Part, commit, wide_console

from .part import NAMES, Campaign
from .record import STRUCK, PartRecord
from .report import Report

FAULTS, RECORDS, MINUTES = 1_000, 10_000_000, 28
STATE = CHECKOUT / ".state" / "campaign"


def main() -> int:
    """The exit status: 1 if anything is lost, doubled, torn or left, or if the part, or all, show too little."""
    console, part, at = wide_console(), Part.asked(), commit()
    faults, records = (
        -(-int(os.environ.get(n) or d) // part.of) for n, d in (("FAULTS", FAULTS), ("RECORDS", RECORDS))
    )
    chosen = sorted(set(os.environ.get("PIPELINES", "").replace(",", " ").split()))
    if not set(chosen) <= set(NAMES):
        sys.exit(f"PIPELINES={','.join(chosen)}: choose from {', '.join(NAMES)}")
    of = STATE / "-".join([at, str(part.seed), *chosen])
    of.mkdir(parents=True, exist_ok=True)
    file = of / f"part-{part.number}-of-{part.of}.json"
    started = time.monotonic()

    def say(line: str) -> None:
        console.print(f"{(time.monotonic() - started) / 60:5.1f} min: {line}", markup=False, soft_wrap=True)

    if not file.exists():
        say(f"part {part} of commit {at}, seed {part.seed}: {faults:,} faults, {records:,} records")
        home = STATE / f"servers-{part.number}"
        shutil.rmtree(home, ignore_errors=True)
        seconds = float(os.environ.get("MINUTES") or MINUTES) * 60
        speculation = bool(os.environ.get("SPECULATION"))
        Campaign(home, part, faults, records, seconds, say, speculation=speculation, names=chosen or NAMES).run().save(
            file
        )
    done = Report(map(PartRecord.load, sorted(of.glob(f"part-*-of-{part.of}.json"))))
    page = of / f"report-of-{part.of}.html"
    done.save(page)
    say(f"{done.headline}; the report is {page}")
    for kind, count in done.bad_rows.items():
        say(f"{count:,} bad rows: {kind}")
    mine = PartRecord.load(file)
    committed = sum(pipeline.committed for pipeline in mine.pipelines)
    struck = sum(fault.what_happened == STRUCK for fault in mine.faults)
    if struck < faults or committed < records:
        say(f"only {struck:,} faults and {committed:,} records were possible in time; ask for more parts")
        return 1
    # A selection of pipelines may have no destination.
    shortfalls = done.short if not done.missing else [] if chosen else done.unchecked
    for why in shortfalls:
        say(why)
    return 1 if done.wrong or shortfalls else 0


if __name__ == "__main__":
    sys.exit(main())
