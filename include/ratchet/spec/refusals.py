"""Rejects the functions, windows and subqueries that are not allowed anywhere in a SQL transform."""

from __future__ import annotations

from collections.abc import Sequence

from ratchet.errors import SpecError
from ratchet.spec.functions import CLOCK, MAKES_TIME, NOW, instead_of
from ratchet.spec.tokens import Token, place

NO_QUERY = "joins, subqueries and other tables are not supported. Use a DataFrame transform for lookups"
_NO_WINDOW = "window functions depend on which records share a slice. Use a sink to combine records"
_RANDOM_VECTOR = "the result changes between attempts. Pass an initialization vector derived from the record"
_ARGUMENTS_WITH_VECTOR = 5


def refused(text: str, token: Token, why: str) -> SpecError:
    """Return an error with the token's position and text, and the reason or alternative."""
    return SpecError(f"{place(text, token.start)}: {token.text}: {why}")


def refuse(text: str, tokens: Sequence[Token]) -> None:
    """Raise SpecError at the first unsupported construct."""
    for i, token in enumerate(tokens):
        before, following = tokens[i - 1], tokens[i + 1 : i + 3]
        is_call = bool(following) and following[0].text == "("
        name = (token.name or "").lower() if is_call else ""
        if token.keyword == "OVER" and before.text == ")":
            raise refused(text, token, _NO_WINDOW)
        if token.text == "(" and _is_query(following):
            raise refused(text, following[0], NO_QUERY)
        if token.text == "{" and before.text == "$":
            raise refused(text, before, "variable substitution depends on the Spark session. Use a literal instead")
        if token.text == ";":
            raise refused(text, token, "only one statement is allowed per sink")
        if name == "identifier":
            raise refused(text, token, "dynamic identifiers are not supported. Write the name directly")
        why = instead_of(name)
        if why is None and name == "aes_encrypt" and _arguments(tokens[i + 1 :]) < _ARGUMENTS_WITH_VECTOR:
            why = _RANDOM_VECTOR
        if why is None and token.kind == "string" and _is_now(tokens, i):
            why = CLOCK
        if why is not None:
            raise refused(text, token, why)


def _is_query(following: Sequence[Token]) -> bool:
    """Whether the tokens after an opening parenthesis start a query."""
    first, second = following[0].keyword, following[-1]
    # Columns may be called `table` and `values`.
    continues = second.kind != "other" or second.text == "("
    return first in ("SELECT", "WITH", "FROM") or (first in ("TABLE", "VALUES") and continues)


def _arguments(following: Sequence[Token]) -> int:
    """Count a call's arguments, given the tokens from its opening parenthesis onwards."""
    if following[1].text == ")":
        return 0
    inner = following[0].depth + 1
    count = 1
    for token in following[1:]:
        if token.text == ")" and token.depth < inner:
            break
        count += token.text == "," and token.depth == inner
    return count


def _is_now(tokens: Sequence[Token], number: int) -> bool:
    """Whether a string such as 'now' is cast to a date or timestamp."""
    word = tokens[number].text.lstrip("rR").strip("'\" ").lower().split(" ")[0]
    if word not in NOW:
        return False
    words = [token.text.lower() for token in tokens[max(0, number - 2) : number]]
    is_literal = bool(words) and words[-1] in MAKES_TIME
    is_cast = len(words) == 2 and words[1] == "(" and words[0] in MAKES_TIME
    following = [token.text for token in tokens[number + 1 : number + 3]]
    return is_literal or is_cast or following == [":", ":"]
