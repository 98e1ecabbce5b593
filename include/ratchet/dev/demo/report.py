"""What the demo prints: progress bars while it runs, and afterwards the transactions and the proof."""

from __future__ import annotations

import calendar
import time
from collections.abc import Iterator
from contextlib import contextmanager

from rich.console import Console
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn
from rich.table import Table

from ratchet.dev.demo.proof import Check
from ratchet.dev.demo.watch import Line, Overlap
from ratchet.spec.pipeline import DEAD_LETTERS, Pipeline

STEPS = ("published", "processed", "committed")
LOG_SECONDS = 10
"""How often a line is printed where there is no terminal to draw bars on."""


class Bars:
    """Three bars over the same number of records: published, processed, committed."""

    def __init__(self, console: Console, total: int):
        self._console, self._total, self._logged = console, total, 0.0
        self._progress = Progress(
            TextColumn("{task.description:>10}"),
            BarColumn(bar_width=None),
            MofNCompleteColumn(),
            TimeElapsedColumn(),
            console=console,
            disable=not console.is_terminal,
        )
        self._tasks = {step: self._progress.add_task(step, total=total) for step in STEPS}

    @contextmanager
    def shown(self) -> Iterator[Bars]:
        """Draw the bars while the block runs."""
        with self._progress:
            yield self

    def show(self, **done: int) -> None:
        """Set the bars to these numbers of records."""
        for step, records in done.items():
            self._progress.update(self._tasks[step], completed=records)
        if not self._console.is_terminal and time.monotonic() > self._logged + LOG_SECONDS:
            self._logged = time.monotonic()
            said = ", ".join(f"{step} {records:,}" for step, records in done.items())
            self._console.print(f"{said} of {self._total:,} records")


def transactions(spec: Pipeline, lines: list[Line]) -> Table:
    """A row for each transaction; seconds as the ledger recorded them."""
    sinks = [*(sink.name for sink in spec.sinks), DEAD_LETTERS]
    table = Table(title=f"{spec.name}: {len(lines)} transactions", title_justify="left")
    for header in ("txid", "ranges", "records", *sinks, "process s", "waiting s", "commit s"):
        table.add_column(header, justify="left" if header == "ranges" else "right", overflow="fold")
    for line in lines:
        table.add_row(
            str(line.txid),
            " ".join(f"{r.partition}[{r.from_offset},{r.until_offset})" for r in line.ranges),
            f"{line.records:,}",
            *(f"{line.rows.get(sink, 0):,}" for sink in sinks),
            f"{line.process_seconds:.1f}",
            f"{line.wait_seconds:.1f}",
            f"{line.commit_seconds:.2f}",
        )
    return table


def overlap(name: str, most: Overlap) -> str:
    """The greatest number of transactions under way at once, in a sentence."""
    at = f"{most.at:%H:%M:%S} UTC" if most.at else "no time"
    return f"{name}: at most {most.transactions} transactions were processed or waiting at once, first at {at}"


def months(before: dict[int, int], after: dict[int, int], expected: dict[int, int]) -> Table:
    """Each month's total before and after the Backfill, beside pandas' answer."""
    table = Table(title="total minutes of departure delay in 2013", title_justify="left")
    for header in ("month", "before", "after", "change", "pandas", "equal"):
        table.add_column(header, justify="left" if header in ("month", "equal") else "right")
    for month, minutes in expected.items():
        old, new = before.get(month, 0), after.get(month, 0)
        figures = f"{old:,}", f"{new:,}", f"{new - old:+,}" if new != old else "none", f"{minutes:,}"
        verdict = "[green]equal" if new == minutes else "[red]DIFFERENT"
        table.add_row(calendar.month_name[month], *figures, verdict, style="bold" if new != old else None)
    return table


class Stages:
    """The durations of the demo's consecutive stages."""

    def __init__(self) -> None:
        self._since = time.monotonic()
        self._seconds: dict[str, float] = {}

    def end(self, name: str) -> None:
        """Add the time since the previous call to this stage."""
        since, self._since = self._since, time.monotonic()
        self._seconds[name] = self._seconds.get(name, 0) + self._since - since

    def __str__(self) -> str:
        return "durations: " + ", ".join(f"{name} {seconds:.0f} s" for name, seconds in self._seconds.items())


def proof(checks: list[Check]) -> Table:
    """Sinks and pandas beside each other."""
    table = Table(title="sinks compared with pandas on the same CSV files", title_justify="left")
    for header in ("what", "sink", "pandas", "equal"):
        table.add_column(header, justify="right" if header in ("sink", "pandas") else "left")
    for check in checks:
        verdict = "[green]equal" if check.equal else "[red]DIFFERENT"
        table.add_row(check.name, f"{check.found:,}", f"{check.expected:,}", verdict)
    return table
