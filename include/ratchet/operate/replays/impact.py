"""The combined effect of some replays on the sinks, and its text."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from ratchet.ledger.work import counted
from ratchet.sinks.revisions.impact import DateImpact, SinkImpact, TotalImpact, TotalValue
from ratchet.spec.pipeline import DEAD_LETTERS
from ratchet.values.spans import spans

_PRINTED_TOTALS = 100
_DATES_PER_LINE = 8


@dataclass(frozen=True)
class Impact:
    """The changes that readers would see after all of `txids` are replayed.

    The preview is partial if `not_compared` has txids. `failures` says why replays would fail, and `direct_sinks` are
    not compared. A private pipeline has neither dates nor totals.
    """

    timezone: str
    txids: tuple[int, ...]
    not_compared: tuple[int, ...]
    sinks: tuple[SinkImpact, ...]
    direct_sinks: tuple[str, ...]
    failures: tuple[str, ...]


def describe(impact: Impact) -> list[str]:
    """Format the warnings, each sink's changed rows by date, and the changed totals."""
    lines = [*impact.failures, *warnings(impact)]
    for sink in _reported(impact):
        if sink.dates:
            lines.append(f"{_headline(sink)}, by {sink.date_column} ({impact.timezone}):")
            lines += [f"  {_date(each)}: {_counts(each)}" for each in sink.dates]
        else:
            lines.append(_headline(sink) + (f": {_counts(sink)}" if sink.rows else ""))
    lines += _direct(impact)
    for sink in (each for each in impact.sinks if each.totals):
        lines.append(f"{sink.sink}: {'differences in totals' if impact.not_compared else 'totals before and after'}:")
        lines += [f"  {_total(each)}" for each in sink.totals[:_PRINTED_TOTALS]]
        if sink.rows > _PRINTED_TOTALS:
            lines.append(f"  and {counted(sink.rows - _PRINTED_TOTALS, 'more row')}")
    return lines


def summarize(impact: Impact) -> list[str]:
    """Format the warnings and one line per sink, without values."""
    lines = list(warnings(impact))
    for sink in _reported(impact):
        lines.append(_headline(sink) + (f", by {sink.date_column}: {_listed(*sink.dates)}" if sink.dates else ""))
    return [*lines, *_direct(impact)]


def warnings(impact: Impact) -> Iterator[str]:
    if impact.not_compared:
        yield f"PARTIAL: this preview leaves out {spans(impact.not_compared)}, so other dates and totals may change too"
    for sink in impact.sinks:
        if outside := [each for each in sink.dates if each.is_outside]:
            yield f"WARNING: {sink.sink} would also change outside the requested dates: {_listed(*outside)}"


def _reported(impact: Impact) -> list[SinkImpact]:
    return [each for each in impact.sinks if each.rows or each.sink != DEAD_LETTERS]


def _direct(impact: Impact) -> list[str]:
    return [f"{sink}: not compared, because its rows are not in PostgreSQL" for sink in impact.direct_sinks]


def _headline(sink: SinkImpact) -> str:
    return f"{sink.sink}: {counted(sink.rows, 'row') if sink.rows else 'no rows'} would change"


def _date(impact: DateImpact) -> str:
    return str(impact.date or "no date")


def _listed(*dates: DateImpact) -> str:
    text = ", ".join(f"{_date(each)} ({counted(each.rows, 'row')})" for each in dates[:_DATES_PER_LINE])
    return text + (f" and {counted(len(dates) - _DATES_PER_LINE, 'more date')}" if dates[_DATES_PER_LINE:] else "")


def _counts(impact: DateImpact | SinkImpact) -> str:
    counts = {"added": impact.added, "removed": impact.removed, "changed": impact.changed}
    return ", ".join(f"{count:,} {change}" for change, count in counts.items() if count)


def _total(total: TotalImpact) -> str:
    key = ", ".join(f"{name} {_or_null(value)}" for name, value in total.key.items()) or "all rows"
    values = ", ".join(f"{name} {_value(value)}" for name, value in total.values.items())
    return f"{key}: {values}" + ("" if total.change == "changed" else f" (row {total.change})")


def _value(value: TotalValue) -> str:
    if value.before is None and value.after is None:
        return value.difference or "changes"
    return f"{_or_null(value.before)} → {_or_null(value.after)}"


def _or_null(text: str | None) -> str:
    return "null" if text is None else text
