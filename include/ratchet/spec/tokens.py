"""Splits Spark SQL into tokens as Spark's lexer does, dropping comments and whitespace."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass

from ratchet.errors import SpecError

_TOKEN = re.compile(
    r"""
    (?P<space> \s+ | --(?:\\\n|[^\r\n])* )
    | (?P<comment> /\* )
    | (?P<string> [rR]'[^']*' | [rR]"[^"]*" | '(?:[^'\\]|\\.|'')*' | "(?:[^"\\]|\\.|"")*" )
    | (?P<quoted> `(?:[^`]|``)*` )
    | (?P<word> \w+ )
    | (?P<other> . )
    """,
    re.VERBOSE | re.DOTALL,
)
_NEEDS_OPERAND = set(
    "ALL AND AS BETWEEN BY CASE DISTINCT DIV ELSE ESCAPE FROM HAVING ILIKE IN IS LIKE NOT ON OR REGEXP RLIKE SELECT "
    "THEN WHEN WHERE".split()
)
"""Keywords that need an operand, so the next word is neither an alias nor the start of a clause."""
_COMMENT_EDGE = re.compile(r"/\*|\*/")


@dataclass(frozen=True)
class Token:
    """A word, a backquoted name, a string or any other single character, with its position in the statement."""

    kind: str
    text: str
    start: int
    depth: int
    """The number of enclosing parentheses. A parenthesis does not count its own pair."""

    @property
    def end(self) -> int:
        """The position after its last character."""
        return self.start + len(self.text)

    @property
    def name(self) -> str | None:
        """The identifier without backquotes, or None for other tokens."""
        if self.kind == "quoted":
            return self.text[1:-1].replace("``", "`")
        return self.text if self.kind == "word" else None

    @property
    def keyword(self) -> str:
        """The uppercase text of a word, or "" for other tokens."""
        return self.text.upper() if self.kind == "word" else ""


def tokens_of(text: str, *, hints: bool = False) -> tuple[Token, ...]:
    """Return all tokens. Raises SpecError with the position of an unclosed string, comment or parenthesis.

    With `hints`, a hint is dropped like a comment, and otherwise it is an error.
    """
    return tuple(_tokens(text, hints))


def ends_value(token: Token) -> bool:
    """Whether the token ends a value, so that the next word is an alias or starts a clause."""
    return token.kind != "other" and token.keyword not in _NEEDS_OPERAND or token.text in (")", "]")


def place(text: str, at: int) -> str:
    """Format a position for error messages, counting lines and characters from 1."""
    line = text.count("\n", 0, at) + 1
    return f"line {line}, character {at - text.rfind(chr(10), 0, at)}"


def _tokens(text: str, hints: bool) -> Iterator[Token]:
    at, opened = 0, list[int]()
    while at < len(text):
        match = _TOKEN.match(text, at)
        assert match is not None
        kind, lexeme = str(match.lastgroup), match.group()
        if kind == "comment":
            at = _comment_end(text, at, hints)
            continue
        if kind == "other" and lexeme in "'\"`":
            raise SpecError(f"{place(text, at)}: the {lexeme} is not closed")
        if lexeme == ")":
            if not opened:
                raise SpecError(f"{place(text, at)}: the ) has no matching (")
            opened.pop()
        if kind != "space":
            yield Token(kind, lexeme, at, len(opened))
        if lexeme == "(":
            opened.append(at)
        at = match.end()
    if opened:
        raise SpecError(f"{place(text, opened[-1])}: the ( is not closed")


def _comment_end(text: str, start: int, hints: bool) -> int:
    """Return the end of a comment, which may contain nested comments."""
    if text.startswith("/*+", start) and not hints:
        raise SpecError(
            f"{place(text, start)}: hints are not supported because they can separate the rows of a record. Remove "
            "the hint"
        )
    depth, at = 1, start + 2
    while depth:
        edge = _COMMENT_EDGE.search(text, at)
        if edge is None:
            raise SpecError(f"{place(text, start)}: the comment is not closed")
        depth += 1 if edge.group() == "/*" else -1
        at = edge.end()
    return at
