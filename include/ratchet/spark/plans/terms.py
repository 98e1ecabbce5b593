"""Reads a plan's expressions as trees, and writes them back as SQL that gives null instead of an error."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from ratchet.spark.plans.expressions import used_expressions
from ratchet.spark.plans.tree import ATTRIBUTE, HIDDEN, Node

RECORDS = f"{HIDDEN}_records"
"""An alias of the records, by which SQL finds a source column that the transform has replaced."""
_TOKEN = re.compile(r"(?:decimal|Some)\([^()]*\)|\w*\(|\)(?:#\d+L?)?|\w*#\d+L?|, | as | [-+*/] |\w+|[^{}]")
_OPERATORS = {" + ": "try_add", " - ": "try_subtract", " * ": "try_multiply", " / ": "try_divide"}
_SAFE = {"cast": "try_cast", "to_timestamp": "try_to_timestamp", "make_timestamp": "try_make_timestamp"}
_NUMERIC = {"", *_OPERATORS.values(), *"try_cast abs round bround coalesce greatest least ifnull nullif nvl".split()}
_OTHER = re.compile(r"is(not)?null|year|month|day|hour|minute|\w*time\w*")
_INTERNAL = re.compile(r"None|Some\(UTC\)|Timestamp\w*Type|true|false|")
_IF = re.compile(r"^if (\S+) (\S+) else (\S+)$")
_STRING = re.compile(r"^Some\((.*)\)$|(?<=[=<>] )([\w :.+-]+)$|\b([A-Z]\w+/[\w/+-]+|UTC|yyyy-MM-dd HH:mm:ss)")
"""The places in which a plan's strings, which have no quotes, can be recognized."""
_SQL = re.compile(
    r"((-?\{\}(\.\w+)*|-?\d+(\.\d+)?|'[^']*'|[-+]|[<=>]+|decimal\(\d+,\d+\)|double|(big)?int|date|timestamp\w*|null"
    r"|CASE|WHEN|THEN|ELSE|END|AND|OR|NOT|INTERVAL '[^']*' [A-Z]+)( |$))+"
)
_MAX_SQL = 1000
"""Each step of a transform can double the length of an expression."""


@dataclass(eq=False)
class Term:
    """A call with its arguments as `inputs`, or a `text` that has `{}` in place of each input."""

    function: str = ""
    text: str = ""
    inputs: list[Term] = field(default_factory=list["Term"])
    _written: dict[tuple[int, str], str] = field(default_factory=dict[tuple[int, str], str])

    @property
    def is_numeric(self) -> bool:
        """Whether the decimal places of the inputs can reach the result."""
        is_other_cast = self.function == "try_cast" and not self.inputs[-1].text.startswith(("decimal", "double"))
        return self.function in _NUMERIC and not is_other_cast and not self.is_comparison

    @property
    def is_comparison(self) -> bool:
        return bool(re.search("[<=>]", self.text))

    def sources(self, is_followed: Callable[[Term], bool]) -> list[Term]:
        """Return the inputs that are followed, their inputs that are followed, and so on."""
        terms: list[Term] = [self]
        for term in terms:
            terms += [each for each in dict.fromkeys(term.inputs) if is_followed(each) and each not in terms]
        return terms[1:]

    def sql(self, names: Names, unknown: str = "") -> str:
        """Return SQL that computes the value from the named columns, with `unknown` for a number that it cannot."""
        if (key := (id(names), unknown)) not in self._written:
            self._written[key] = names.get(self) or self._write(names, unknown)
        return self._written[key] if 0 < len(self._written[key]) < _MAX_SQL else unknown

    def _write(self, names: Names, unknown: str) -> str:
        text = _STRING.sub(r"'\1\2\3'", _IF.sub(r"CASE WHEN \1 THEN \2 ELSE \3 END", self.text))
        passed = unknown if self.is_numeric and " " not in text else ""
        inputs = [each.sql(names, passed) for each in self.inputs if each.inputs or not _INTERNAL.fullmatch(each.text)]
        if all(inputs) and _SQL.fullmatch(text):
            return text.format(*inputs)
        if all(inputs) and not text and (self.function in _NUMERIC or _OTHER.fullmatch(self.function)):
            return f"{self.function}({(' as ' if self.function == 'try_cast' else ', ').join(inputs)})"
        return ""


Names = Mapping[Term, str]


class Terms:
    """The calls that an output uses, and the names of their columns in the records and in the output."""

    def __init__(self, output: Node):
        self.calls: list[Term] = []
        self.in_records: dict[Term, str] = {}
        self._columns: dict[str, Term] = {}
        self._latest: dict[str, Term] = {}
        used = {text for _, text in used_expressions(output)}
        for node in reversed([*output.walk()]):
            if node.name == "Union":
                self._latest.clear()
                for ids in zip(*(child.columns for child in node.children), strict=False):
                    self._columns[ids[0]] = Term(text="union", inputs=[self._column(f"#{each}") for each in ids])
            self._parse(node.arguments, is_used=node.arguments in used)
            for alias in node.aliases:
                self._columns[alias.id] = self._parse(alias.expression, is_used=alias.expression in used)
            self._latest |= {f"`{each.name.lower()}`": self._columns[each.id] for each in node.aliases}
            if node.is_source or " AS _txn_time#" in node.arguments:
                columns = ATTRIBUTE.findall(node.arguments)
                self.in_records |= {self._columns[each]: f"`{name}`" for name, each in columns if HIDDEN not in name}
        self.in_rows = {term: name for name, term in sorted(self._latest.items())}
        """For a filter, in which Spark also finds the columns that a select has dropped."""

    def _column(self, attribute: str) -> Term:
        name, _, number = attribute.rstrip("L").lower().partition("#")
        term = self._columns.setdefault(number, Term(text="column"))
        self._latest |= {f"`{name}`": term} if name else {}
        if term in self.in_records:
            self._latest[f"{RECORDS}.{self.in_records[term]}"] = term
        return term

    def _parse(self, expression: str, *, is_used: bool) -> Term:
        open_calls = [Term(inputs=[Term()])]
        for token in _TOKEN.findall(expression):
            call, argument = open_calls[-1], open_calls[-1].inputs[-1]
            if token in (", ", " as ") or (token in _OPERATORS and not call.function):
                call.function = _OPERATORS.get(token, call.function)
                call.inputs.append(Term())
            elif token.startswith(")") and len(open_calls) > 1:
                open_calls.pop()
                self.calls += [call] if is_used else []
                if token != ")":
                    # This is a UDF, or a column that is named after its expression.
                    open_calls[-1].inputs[-1].inputs[-1] = self._column(token[1:])
            elif token.endswith("("):
                open_calls.append(Term(_SAFE.get(token[:-1]) or token[:-1], inputs=[Term()]))
                argument.text += "{}"
                argument.inputs.append(open_calls[-1])
            elif ATTRIBUTE.fullmatch(token):
                argument.text += "{}"
                argument.inputs.append(self._column(token))
            else:
                argument.text += token
        return Term(inputs=open_calls[0].inputs[-1:])
