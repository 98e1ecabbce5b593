"""Quoting for the Python, SQL and shell code that messages suggest, so that a pasted name stays a name."""

from __future__ import annotations

import shlex

_IN_LITERAL = str.maketrans({"\\": "\\\\", '"': '\\"'})
_IN_FRAGMENT = str.maketrans({"'": "\\'", "{": "\\x7b", "}": "\\x7d", "`": "\\x60"})


def printable(text: str) -> str:
    """Escape the characters that could end a line, control a terminal or reorder text."""
    return "".join(c if c.isprintable() else c.encode("unicode_escape").decode() for c in text)


def python_literal(text: str) -> str:
    """Return a double-quoted Python string."""
    return f'"{printable(text.translate(_IN_LITERAL))}"'


def python_fragment(text: str) -> str:
    """Escape text for pasting into a Python string or f-string with any quotes, and for showing in backticks."""
    return python_literal(text)[1:-1].translate(_IN_FRAGMENT)


def sql_name(*parts: str) -> str:
    """Return a quoted, optionally qualified PostgreSQL name."""
    from psycopg import sql

    return sql.Identifier(*parts).as_string(None)


def shell_word(text: str) -> str:
    """Quote one argument of a command, if necessary."""
    if text.isprintable() and "`" not in text:
        return shlex.quote(text)
    data = text.encode(errors="surrogateescape")
    return "$'" + "".join(chr(b) if 32 <= b < 127 and b not in b"\\'`!" else f"\\{b:03o}" for b in data) + "'"


def command_for(action: str, pipeline: str, target: str, *arguments: str) -> str:
    """Format a command that acts on a destination or sink, with a placeholder for the required reason."""
    return f"ratchet {' '.join(map(shell_word, (action, pipeline, target, *arguments)))} --reason …"
