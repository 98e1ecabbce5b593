"""Compares two copies of a table in plain Python, as the reference for what ratchet reports."""

import re
from collections import Counter
from dataclasses import dataclass
from datetime import datetime
from zoneinfo import ZoneInfo

import psycopg
from psycopg import sql
from psycopg.rows import dict_row

POSITION = ("_partition", "_offset", "_n")


@dataclass(frozen=True)
class Layout:
    key: tuple[str, ...]
    date: str | None = None
    totals: tuple[str, ...] = ()


@dataclass
class Changes:
    rows: int
    dates: Counter
    """The number of rows by date and `added`, `removed` or `changed`."""
    totals: dict
    """The texts before and after, by the key's texts and the column."""

    @property
    def rows_by_date(self):
        return dict(Counter(day for day, _ in self.dates.elements()))


def read_tables(url, layouts):
    tables = {}
    with psycopg.connect(url, row_factory=dict_row) as conn:
        for name, layout in layouts.items():
            rows = conn.execute(sql.SQL("select * from {}").format(sql.Identifier(name)))
            tables[name] = {
                tuple(row[column] for column in layout.key): {
                    column: value for column, value in row.items() if column in POSITION or not column.startswith("_")
                }
                for row in rows
            }
    return tables


def changes(layouts, before, after, timezone):
    return {name: _compare(layout, before[name], after[name], ZoneInfo(timezone)) for name, layout in layouts.items()}


def _compare(layout, before, after, zone):
    result = Changes(0, Counter(), {})
    for key in before.keys() | after.keys():
        old, new = before.get(key, {}), after.get(key, {})
        if old == new:
            continue
        result.rows += 1
        if layout.date:
            first, second = (_day(row[layout.date], zone) if row else None for row in (old, new))
            moves = [(first, "changed")] if first == second else [(first, "removed"), (second, "added")]
            result.dates.update(move for move in moves if move[0])
        for column in layout.totals:
            if old.get(column) != new.get(column):
                result.totals[*map(_text, key), column] = _text(old.get(column)), _text(new.get(column))
    return result


def _day(value, zone):
    return str(value.astimezone(zone).date() if isinstance(value, datetime) else value or "no date")


def _text(value):
    return "null" if value is None else str(value)


def parse_preview(text):
    """Read the changes from a preview's text."""
    result = {}
    for sink, rows, lines in re.findall(r"^(\w+): (no|\d+) rows? would change.*((?:\n  .*)*)", text, re.MULTILINE):
        result[sink] = Changes(int(rows.replace("no", "0")), Counter(), {})
        for day, counts in re.findall(r"  (.*): (.*)", lines):
            result[sink].dates.update({(day, kind): int(n) for n, kind in re.findall(r"(\d+) (\w+)", counts)})
    for sink, lines in re.findall(r"^(\w+): totals before and after:((?:\n  .*)*)", text, re.MULTILINE):
        for columns, values in re.findall(r"  (.*): (.*)", lines):
            key = [] if columns == "all rows" else [each.partition(" ")[2] for each in columns.split(", ")]
            for column, old, new in re.findall(r"(\w+) (\S+) → ([^\s,]+)", values):
                result[sink].totals[*key, column] = old, new
    return result
