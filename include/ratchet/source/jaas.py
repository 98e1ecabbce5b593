"""Reads and writes `sasl.jaas.config`, the login line of Kafka's Java client."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping

from ratchet.errors import SettingsError

PROPERTY = "sasl.jaas.config"
_COMMENT_OR_OPTION = re.compile(
    r"""/\*.*?\*/|//[^\n]*|(\w+)\s*=\s*("(?:[^"\\]|\\.)*"|'(?:[^'\\]|\\.)*'|[^\s;"']+)""", re.DOTALL
)
_ESCAPE = re.compile(r"\\([0-3][0-7]{2}|[0-7]{1,2}|.)", re.DOTALL)
_CONTROL_CHARACTERS = dict(zip("abfnrtv", "\a\b\f\n\r\t\v", strict=True))


def parse_options(config: str) -> dict[str, str]:
    """Return the options, whose values may have double, single or no quotes."""
    return {
        name: _ESCAPE.sub(_unescape, value[1:-1]) if value[0] in "\"'" else value
        for name, value in _COMMENT_OR_OPTION.findall(config)
        if name
    }


def reject_options(config: str, unsupported: Iterable[str]) -> None:
    """Raise SettingsError if any options of `config` are unsupported."""
    for name in sorted(unsupported):
        if re.search("[\"']", _COMMENT_OR_OPTION.sub("", config)):
            # The name may be a fragment of a secret.
            raise SettingsError(f"Kafka property {PROPERTY} is invalid. Close or escape its unmatched quote.")
        raise SettingsError(f"{name} in Kafka property {PROPERTY} is not supported; remove it")


def format_config(module: str, options: Mapping[str, str]) -> str:
    """Return the line for a login module's class name and options."""
    escapes = str.maketrans({"\\": "\\\\", '"': '\\"', "\n": "\\n", "\r": "\\r"})
    quoted = "".join(f' {name}="{value.translate(escapes)}"' for name, value in options.items())
    return f"{module} required{quoted};"


def _unescape(match: re.Match[str]) -> str:
    text = match[1]
    return chr(int(text, 8)) if text[0] in "01234567" else _CONTROL_CHARACTERS.get(text, text)
