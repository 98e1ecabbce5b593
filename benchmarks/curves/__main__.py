"""`make curves`: how the cost grows with what is larger or more; see docs/performance.md."""

from __future__ import annotations

import time

from benchmarks.curves import CURVES
from benchmarks.curves.curve import Points, drawn
from benchmarks.harness.bench import HOME, bench_parser, start_bench
from benchmarks.harness.runner import save


def main() -> None:
    """Measure, and leave charts and tables in .state/bench/curves.md, and all figures in .state/bench/curves.json."""
    parser = bench_parser(__doc__)
    parser.add_names("curves", CURVES)
    options = parser.start()
    began = time.monotonic()
    found: dict[str, Points] = {}
    with start_bench(options, (CURVES[name].servers for name in options.curves)) as bench:
        for name in options.curves:
            found[name] = CURVES[name].measure(bench)
            # One that takes long, or is broken off, does not take the others with it.
            charts = "\n\n".join(f"### {CURVES[n].title}\n\n{drawn(CURVES[n], found[n])}" for n in found)
            (HOME / "curves.md").write_text(f"{charts}\n")
            save(HOME / "curves.json", found)
            bench.tell(drawn(CURVES[name], found[name]))
    print(f"{(time.monotonic() - began) / 60:.0f} minutes; {HOME / 'curves.md'}")


if __name__ == "__main__":
    main()
