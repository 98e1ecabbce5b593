"""Replaces the clock in Spark SQL text with a fixed time."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from datetime import UTC, datetime, timedelta

from ratchet.spec.tokens import Token, ends_value, tokens_of

CLOCKS = {
    **dict.fromkeys(("current_timestamp", "now"), "{}"),
    **dict.fromkeys(("current_date", "curdate"), "cast({} as date)"),
    "localtimestamp": "cast({} as timestamp_ntz)",
    "unix_timestamp": "unix_seconds({})",
}
"""The functions that read the clock when they have no arguments, each as an expression of the time."""
KEYWORDS = frozenset({"current_timestamp", "current_date"})
"""Those that need no parentheses, unless a column has the same name."""


def time_literal(time: datetime) -> str:
    """Return SQL for a timestamp, which means the same in every session time zone."""
    return f"timestamp_micros({(time - datetime(1970, 1, 1, tzinfo=UTC)) // timedelta(microseconds=1)})"


def clock_reads(text: str, columns: Collection[str]) -> Iterator[Sequence[Token]]:
    """Yield the tokens of each reading of the clock. `columns` are in lowercase. Raises SpecError for invalid SQL."""
    tokens = tokens_of(text, hints=True)
    for index, token in enumerate(tokens):
        name, following = token.keyword.lower(), [each.text for each in tokens[index + 1 : index + 3]]
        before = tokens[index - 1] if index else None
        if name not in CLOCKS or (before and before.text in (".", ":")):
            continue
        if following == ["(", ")"]:
            yield tokens[index : index + 3]
        elif name in KEYWORDS and name not in columns and following[:1] not in (["("], ["."]):
            is_alias = before is not None and (before.keyword == "AS" or ends_value(before))
            if not is_alias:
                yield (token,)


def with_time(text: str, time: str, columns: Collection[str]) -> str:
    """Return the text with the expression `time` in place of the clock."""
    for read in reversed([*clock_reads(text, columns)]):
        text = text[: read[0].start] + CLOCKS[read[0].text.lower()].format(time) + text[read[-1].end :]
    return text
