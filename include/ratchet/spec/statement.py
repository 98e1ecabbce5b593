"""Splits a Spark SQL statement over a topic's records into expressions.

    select item, … from records [[as] name] [lateral view [outer] generator(…) name [[as] column, …]]… [where …]

Spark parses the expressions themselves. Clauses that depend on other records are rejected.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import lru_cache
from itertools import pairwise

from ratchet.errors import SpecError
from ratchet.spec.functions import GENERATORS, NO_PARENTHESES, SUMS_BELONG_TO_SINKS, instead_of
from ratchet.spec.refusals import NO_QUERY, refuse, refused
from ratchet.spec.tokens import Token, ends_value, place, tokens_of

RECORDS = "records"
"""The table name for the records. The topic's name also works."""
MADE = ("_n", "_deleted")
"""The underscore columns that a statement may define. The others are record metadata."""

_ORDER = "a table's rows are unordered. Remove this clause"
_ALL_ROWS = "every record is processed independently. Remove this clause, or filter with where"
_CLAUSES = {
    **dict.fromkeys(("GROUP", "HAVING", "PIVOT"), SUMS_BELONG_TO_SINKS),
    **dict.fromkeys(("ORDER", "SORT", "CLUSTER", "DISTRIBUTE"), _ORDER),
    **dict.fromkeys(("LIMIT", "OFFSET", "TABLESAMPLE", "QUALIFY", "WINDOW"), _ALL_ROWS),
    **dict.fromkeys(
        ("UNION", "UNPIVOT"),
        "this clause is not supported. Use a generator such as stack or explode to produce several rows per record",
    ),
    **dict.fromkeys("INTERSECT EXCEPT MINUS JOIN INNER LEFT RIGHT FULL CROSS NATURAL SEMI ANTI".split(), NO_QUERY),
}
"""The error message for each unsupported clause, by its first keyword."""


@dataclass(frozen=True)
class Statement:
    """A statement, split into the expressions that Spark evaluates.

    Each expression is padded with newlines and spaces, so that positions in Spark's errors match the statement.
    """

    relation: str
    """The table in the from clause, which must be the records."""
    alias: str
    generators: tuple[str, ...]
    """The expressions of the lateral views, which are added to the columns in order."""
    items: tuple[str, ...]
    """The select list."""
    condition: str | None
    """The where clause."""
    makes_rows: bool
    """Whether a generator produces several rows per record."""
    made: frozenset[str]
    """The columns of MADE that the statement defines."""
    returns: frozenset[str] | None
    """The lowercase output column names, if all are known without Spark."""
    bare: tuple[tuple[str, str], ...]
    """The position and text of words that read the time of day or the session, unless a column has that name."""
    generated: frozenset[str]
    """The lowercase columns that the lateral views name."""

    def misfit(self, topics: Sequence[str], columns: Sequence[str]) -> str | None:
        """Return a one-line reason why the statement cannot run on these topics and columns, or None."""
        if self.relation.lower() not in (RECORDS, *(topic.lower() for topic in topics if len(topics) == 1)):
            return f"unknown table {self.relation!r}. Use `from {RECORDS}` to read the topic's records"
        known = {column.lower() for column in columns}
        for where, word in self.bare:
            if word.lower() not in known:
                return f"{where}: {word}: {instead_of(word.lower())}"
        return None


@lru_cache(maxsize=256)
def statement_of(text: str) -> Statement:
    """Parse a statement. Raises SpecError, starting with the position, for unsupported syntax."""
    tokens = tokens_of(text)
    if tokens and tokens[-1].text == ";":
        tokens = tokens[:-1]
    if not tokens:
        raise SpecError("the statement is empty. Write `select … from records`")
    if tokens[0].keyword != "SELECT":
        raise refused(text, tokens[0], "expected a single `select … from records where …`")
    refuse(text, tokens)
    return _Parser(text, tokens).statement()


class _Parser:
    """A single-pass parser of a statement's clauses."""

    def __init__(self, text: str, tokens: tuple[Token, ...]):
        self._text, self._tokens, self._at = text, tokens, 1
        self._views: list[str] = []
        """The names of lateral views."""

    def statement(self) -> Statement:
        """Parse the whole statement."""
        items = self._items()
        relation = self._relation()
        alias = self._alias() or relation
        views: list[tuple[Sequence[Token], bool, list[str]]] = []
        while self._keyword() == "LATERAL":
            views.append(self._view())
        condition = self._condition()
        text = self._unqualified()
        names = [_names_of(self._text, item) for item in items]
        known = [name for name, _ in names]
        calls = [a.name for a, b in pairwise(self._tokens) if a.name and b.text == "("]
        generated = frozenset(column.lower() for _, _, columns in views for column in columns)
        return Statement(
            relation=relation,
            alias=alias,
            generators=tuple(_generator(text, *view) for view in views),
            items=tuple(_expression(text, item) for item in items),
            condition=_expression(text, condition) if condition else None,
            makes_rows=bool(views) or any(call.lower() in GENERATORS for call in calls),
            made=frozenset(name for _, made in names for name in made if name in MADE),
            returns=None if None in known else frozenset(name.lower() for each in known for name in each or ()),
            bare=tuple(self._bare(generated)),
            generated=generated,
        )

    def _items(self) -> list[list[Token]]:
        if self._keyword() == "DISTINCT":
            raise self._error(
                "deduplication depends on other records. Remove it, and use Upsert to keep the latest row per key"
            )
        self._at += self._keyword() == "ALL"
        items: list[list[Token]] = [[]]
        while not (self._keyword() == "FROM" and not self._token().depth):
            if self._at == len(self._tokens):
                raise SpecError("the from clause is missing. Add `from records`")
            if self._token_text() == "," and not self._token().depth:
                items.append([])
            else:
                items[-1].append(self._token())
            self._at += 1
        if not all(items):
            raise self._error("the select list has a missing column or an extra comma")
        self._at += 1
        return items

    def _relation(self) -> str:
        if self._token_text() == "(":
            raise self._error(NO_QUERY)
        parts = [self._name()]
        # A topic's name may have dots.
        while self._token_text() == ".":
            self._at += 1
            parts.append(self._name())
        return ".".join(parts)

    def _alias(self) -> str | None:
        if self._keyword() == "AS":
            self._at += 1
            return self._name()
        return None if self._at_clause_end() or self._token().name is None else self._name()

    def _view(self) -> tuple[Sequence[Token], bool, list[str]]:
        """Parse `lateral view …` into the generator call, whether it is outer, and its columns."""
        self._at += 1
        if self._keyword() != "VIEW":
            raise self._error(NO_QUERY)
        self._at += 1
        is_outer = self._keyword() == "OUTER"
        self._at += is_outer
        start = self._at
        while self._at < len(self._tokens) and (self._token_text() != ")" or self._token().depth):
            self._at += 1
        self._at += 1
        call = self._tokens[start : self._at]
        if len(call) < 3 or call[0].name is None or call[1].text != "(":
            raise refused(
                self._text, self._tokens[start - 1], "expected a generator after this, such as explode(items)"
            )
        self._views.append(self._name().lower())
        columns = self._columns()
        if any(column.startswith("_") for column in columns):
            raise self._error(
                "lateral view column names cannot start with an underscore. Alias the column in the select list, as "
                "in `select pos as _n`",
                -1,
            )
        return call, is_outer, columns

    def _columns(self) -> list[str]:
        if self._keyword() == "AS":
            self._at += 1
        elif self._at_clause_end():
            return []
        columns = [self._name()]
        while self._token_text() == ",":
            self._at += 1
            columns.append(self._name())
        return columns

    def _at_clause_end(self) -> bool:
        """Whether the statement ends here, or another clause begins."""
        return self._at == len(self._tokens) or self._keyword() in {"WHERE", "LATERAL", *_CLAUSES}

    def _condition(self) -> Sequence[Token]:
        if self._at == len(self._tokens):
            return ()
        if self._keyword() != "WHERE":
            what = NO_QUERY if self._token_text() == "," else _CLAUSES.get(self._keyword())
            raise self._error(what or "only lateral view and where are allowed after the from clause")
        condition = self._tokens[self._at + 1 :]
        if not condition:
            raise self._error("expected a condition after this")
        for before, token in pairwise(condition):
            if token.keyword in _CLAUSES and not token.depth and ends_value(before):
                raise refused(self._text, token, _CLAUSES[token.keyword])
        return condition

    def _unqualified(self) -> str:
        """Blank out lateral view qualifiers, because their columns are added without one."""
        text = self._text
        for i, (alias, dot) in enumerate(pairwise(self._tokens)):
            is_first = i == 0 or self._tokens[i - 1].text != "."
            if dot.text != "." or not is_first or (alias.name or "").lower() not in self._views:
                continue
            if self._tokens[i + 2 : i + 3] and self._tokens[i + 2].text == "*":
                raise refused(text, alias, "* is not supported for a lateral view. List its columns explicitly")
            text = text[: alias.start] + " " * (dot.end - alias.start) + text[dot.end :]
        return text

    def _bare(self, made: frozenset[str]) -> Iterator[tuple[str, str]]:
        for i, token in enumerate(self._tokens):
            before, following = self._tokens[i - 1], self._tokens[i + 1 : i + 2]
            is_word = token.keyword.lower() in NO_PARENTHESES - made
            if not is_word or before.text == "." or before.keyword == "AS" or ends_value(before):
                continue
            if not following or following[0].text not in ("(", "."):
                yield place(self._text, token.start), token.text

    def _token(self) -> Token:
        return self._tokens[self._at]

    def _token_text(self) -> str:
        return self._token().text if self._at < len(self._tokens) else ""

    def _keyword(self) -> str:
        return self._token().keyword if self._at < len(self._tokens) else ""

    def _name(self) -> str:
        if self._at >= len(self._tokens):
            raise refused(self._text, self._tokens[-1], "expected a name after this")
        name = self._token().name
        if name is None:
            raise self._error("expected a name")
        self._at += 1
        return name

    def _error(self, why: str, ahead: int = 0) -> SpecError:
        return refused(self._text, self._tokens[min(self._at + ahead, len(self._tokens) - 1)], why)


def _expression(text: str, part: Sequence[Token]) -> str:
    """Return part of the statement, padded to keep its line and column."""
    start, end = part[0].start, part[-1].end
    line = text.rfind("\n", 0, start) + 1
    return "\n" * text.count("\n", 0, start) + " " * (start - line) + text[start:end]


def _generator(text: str, call: Sequence[Token], is_outer: bool, columns: Sequence[str]) -> str:
    expression = _expression(text, call)
    if is_outer and call[0].text.lower() not in {"explode_outer", "posexplode_outer", "inline_outer"}:
        outer = f"{call[0].text}_outer"
        if outer.lower() not in GENERATORS:
            raise refused(text, call[0], "this generator has no outer variant. Remove outer")
        # The longer name uses up padding, so that Spark reports later positions correctly.
        head, _, rest = expression.partition(call[0].text)
        expression = head.removesuffix(" " * len("_outer")) + outer + rest
    named = ", ".join(f"`{column.replace('`', '``')}`" for column in columns)
    return f"{expression} as ({named})" if columns else expression


def _names_of(text: str, item: Sequence[Token]) -> tuple[list[str] | None, list[str]]:
    """Return a select item's column names (None if only Spark knows them), and the aliases that it defines."""
    last, before = item[-1], item[-2] if len(item) > 1 else None
    made: list[str] = []
    known: list[str] | None = None
    if all(token.name for token in item[::2]) and all(token.text == "." for token in item[1::2]):
        known = [str(last.name)]
    elif before and before.keyword == "AS" and last.name and not last.depth:
        known = made = [last.name]
    elif last.text == ")" and (opens := _opens(item)) and item[opens - 1].keyword == "AS":
        known = made = [token.name for token in item[opens + 1 : -1] if token.name]
    elif last.name and last.name.startswith("_") and before and ends_value(before):
        made = [last.name]
    for name in made:
        if name.startswith("_") and name not in MADE:
            raise refused(
                text,
                last,
                f"{name} is reserved for record metadata, which is passed through automatically. Use another name",
            )
    return known, made


def _opens(item: Sequence[Token]) -> int:
    """Return the index of the parenthesis that the item's last token closes."""
    return max(i for i, token in enumerate(item) if token.text == "(" and token.depth == item[-1].depth)
