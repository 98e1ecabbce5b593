"""The metadata columns that a transform names, which are the only ones that its DataFrame has."""

from __future__ import annotations

import ast
import re
from collections.abc import Collection, Iterator
from functools import lru_cache
from itertools import takewhile
from typing import TYPE_CHECKING

from ratchet.spec import code
from ratchet.spec.sql import Sql
from ratchet.spec.tokens import tokens_of

if TYPE_CHECKING:
    from ratchet.spec.pipeline import Pipeline

METADATA = frozenset("_partition _offset _n _timestamp _key _headers _record _deleted _txn_time".split())
_WORD = re.compile(r"(?<![\w}])\w+(?![\w{])")
"""A placeholder is part of the word that it touches, as in "{table}_key"."""


def named_metadata(spec: Pipeline) -> frozenset[str]:
    """Return the names that are an attribute, or a whole word of a string, in the transform's modules or its SQL."""
    if isinstance(spec.transform, Sql):
        return _names_in(token.text for text in spec.transform.statements.values() for token in tokens_of(text))
    files = (code.source_file(name) for module in spec.transform_modules for name in code.local_modules(module))
    return frozenset[str]().union(*(_names_in_module(file.read_bytes()) for file in files if file))


def _names_in(texts: Iterator[str]) -> frozenset[str]:
    return METADATA.intersection(word for text in texts for word in _WORD.findall(text.lower()))


@lru_cache(maxsize=1024)
def _names_in_module(source: bytes) -> frozenset[str]:
    try:
        return _names_in(_texts(ast.parse(source)))
    except (SyntaxError, ValueError):
        # A compiled module has no names to find, and the import reports an invalid one.
        return frozenset()


def _texts(module: ast.Module) -> Iterator[str]:
    """Yield the strings and attribute names, except docstrings and attributes of `self`."""
    pending: list[ast.AST] = [module]
    while pending:
        match node := pending.pop():
            case ast.Expr(value=ast.Constant()) | ast.Attribute(value=ast.Name(id="self")):
                continue
            case ast.JoinedStr(values=parts):
                yield "".join(str(part.value) if isinstance(part, ast.Constant) else "{}" for part in parts)
                pending += (part for part in parts if not isinstance(part, ast.Constant))
                continue
            case ast.Constant(value=str(text)) | ast.Attribute(attr=text):
                yield text
            case _:
                pass
        pending += ast.iter_child_nodes(node)


def without_metadata(text: str, relation: str, metadata: Collection[str]) -> str:
    """Exclude these columns from each star of a SQL expression that passes all of the relation's to a function."""
    tokens = tokens_of(text)
    for index in reversed(range(1, len(tokens) - 1)):
        before = [each.name.lower() if each.name else each.text for each in tokens[max(index - 2, 0) : index]]
        star, following = tokens[index], tokens[index + 1]
        if star.text != "*" or not (before[-1] in ("(", ",") or before == [relation.lower(), "."]):
            continue
        if following.keyword != "EXCEPT":
            text = f"{text[: star.end]} except ({', '.join(metadata)}){text[star.end :]}"
            continue
        listed = takewhile(lambda each, depth=star.depth: each.depth > depth, tokens[index + 3 :])
        added, at = sorted({*metadata} - {str(each.name).lower() for each in listed}), tokens[index + 2].end
        text = f"{text[:at]}{''.join(f'{name}, ' for name in added)}{text[at:]}"
    return text
