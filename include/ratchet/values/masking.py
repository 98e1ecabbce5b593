"""Masks secrets in text, also where a library has encoded or escaped them."""

from __future__ import annotations

import json
import re
from base64 import b64encode, urlsafe_b64encode
from collections.abc import Iterator
from dataclasses import dataclass
from functools import lru_cache
from html import escape
from urllib.parse import unquote

MASK = "***"
_MIN_SECRET = 4
"""Shorter values occur in any text."""
_MIN_BASE64 = 8


@dataclass(frozen=True, repr=False)
class Masker:
    """A picklable function that replaces each occurrence of a secret with `***`."""

    secrets: frozenset[str]

    def __call__(self, text: str) -> str:
        # Find all spans first, because replacing one secret would leave the rest of another that overlaps it.
        spans = sorted(match.span() for pattern in _patterns(self.secrets) for match in pattern.finditer(text))
        parts: list[str] = []
        position = 0
        for start, end in spans:
            if start >= position:
                parts += [text[position:start], MASK]
            position = max(position, end)
        return "".join(parts) + text[position:]


@lru_cache(maxsize=32)
def _patterns(secrets: frozenset[str]) -> list[re.Pattern[str]]:
    forms = {form for secret in secrets if len(secret) >= _MIN_SECRET for form in _forms(secret)}
    return [re.compile("".join(map(_character_pattern, form))) for form in forms if len(form) >= _MIN_SECRET]


def _forms(secret: str) -> Iterator[str]:
    """Yield a secret and those of its encodings that do not work character by character."""
    data = secret.encode(errors="surrogatepass")
    yield from (secret, secret.strip(), unquote(secret), data.hex())
    for encode in (b64encode, urlsafe_b64encode):
        yield encode(data).decode()
        # Inside a longer value, base64 has three alignments, and the outermost characters depend on the neighbors.
        for shift, first in enumerate((0, 2, 3)):
            inner = encode(bytes(shift) + data).decode()[first : (shift + len(data)) * 4 // 3]
            if len(inner) >= _MIN_BASE64:
                yield inner


@lru_cache(maxsize=512)
def _character_pattern(character: str) -> str:
    """Match a character as it is, or as written in a URL, HTML, JSON, SQL or a Python repr, even twice over."""
    code, data = ord(character), character.encode(errors="surrogatepass")
    if character.isascii() and character.isalnum():
        return f"(?:{character}|%{code:x}|%{code:X})"
    escapes = {
        *("".join(f"{prefix}{byte:02x}" for byte in data) for prefix in ("%", "%25", "\\x")),
        *(f"%{code:02x}", f"\\u{code:04x}", f"\\{character}", f"&#{code};", f"&#x{code:x};"),
        *(json.dumps(character)[1:-1], ascii(character)[1:-1], escape(character)),
        *{" ": ("+", "%2b"), "'": ("''",), '"': ('""',)}.get(character, ()),
    } - {character}
    escapes |= {each.replace("\\", "\\" * count) for each in escapes for count in (2, 3)}
    longest_first = sorted(escapes, key=lambda each: (-len(each), each))
    return f"(?:(?i:{'|'.join(map(re.escape, longest_first))})|{re.escape(character)})"
