"""Text and table output. A table that is too wide for the terminal is printed one field per line."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import UTC, datetime

from rich.console import Console, Group, RenderableType
from rich.markup import escape
from rich.measure import Measurement
from rich.segment import Segments
from rich.table import Table
from rich.text import Text


def print_lines(parts: Iterable[str | Text | Table], *, err: bool = False) -> None:
    """Print tables, and lines without wrapping them."""
    console = Console(stderr=err, highlight=False)
    for part in parts:
        if isinstance(part, Table):
            console.print(part if _fits(console, part) else _expand_rows(part))
            continue
        # Lines stay whole, so that commands can be copied. Printing the Text itself would expand its tabs.
        line = Text(part) if isinstance(part, str) else part
        console.print(Segments(line.render(console, "\n")), soft_wrap=True)


def is_expanded(table: Table) -> bool:
    """Return whether a table would be printed one field per line."""
    return not _fits(Console(), table)


def plain_table(*columns: str, numbers: tuple[str, ...] = (), title: str | None = None) -> Table:
    """Create a borderless table, with the columns in `numbers` aligned right."""
    table = Table(box=None, pad_edge=False, title=title, title_justify="left", title_style="bold")
    for column in columns:
        table.add_column(column, justify="right" if column in numbers else "left", overflow="fold")
    return table


def format_cells(*values: object) -> list[str]:
    """Format values as table cells, escaped so that Rich does not interpret record data as markup."""
    texts = (f"{value:,}" if isinstance(value, int) else _format_value(value) for value in values)
    return [escape(escape_controls(cell)) for cell in texts]


def escape_controls(text: str) -> str:
    """Escape text that contains control characters, which a terminal would interpret."""
    return text if text.isprintable() else text.encode("unicode_escape").decode()


def _format_value(value: object) -> str:
    if isinstance(value, datetime):
        return f"{value.astimezone(UTC):%m-%d %H:%M:%S}"
    return "" if value is None else str(value)


def _fits(console: Console, table: Table) -> bool:
    """Return whether the table fits the console without splitting a word."""
    unlimited = console.options.update_width(1_000_000)
    return Measurement.get(console, unlimited, table).minimum <= console.width


def _expand_rows(table: Table) -> Group:
    """Render each row as a list of column names and values."""
    names = [Text(column.header) if isinstance(column.header, str) else column.header for column in table.columns]
    title = [Text(table.title) if isinstance(table.title, str) else table.title] if table.title else []
    parts: list[RenderableType] = [*title]
    for number, cells in enumerate(zip(*(column.cells for column in table.columns), strict=True)):
        grid = Table.grid(padding=(0, 2))
        grid.add_column(no_wrap=True)
        grid.add_column(overflow="fold")
        for name, cell in zip(names, cells, strict=True):
            grid.add_row(name, cell)
        parts += [Text(""), grid] if number else [grid]
    return Group(*parts)
