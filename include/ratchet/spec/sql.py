"""A SQL transform, with one statement per sink."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Annotated

from pydantic import Field, field_validator

from ratchet.errors import SpecError
from ratchet.spec.declaration import Declaration
from ratchet.spec.parts import DeclaredSink
from ratchet.spec.source import Topic
from ratchet.spec.statement import RECORDS, statement_of


class Sql(Declaration, frozen=True):
    """Spark SQL statements that transform each record independently.

    An example is `Sql(orders="select id, amount * 2 as amount from records where amount > 0")`. For a sink name with a
    dot, pass a dict: `Sql({"shop.orders": "…"})`. The [guide](../guides/transforms.md#transforms-in-sql) describes the
    supported syntax.
    """

    statements: Annotated[dict[str, str], Field(min_length=1, kw_only=False)]
    """One statement per sink, by sink name. A statement named `dead_letters` selects the records to reject."""

    def __init__(self, statements: Mapping[str, str] | None = None, /, **named: str) -> None:
        given = dict(statements or {})
        twice = sorted(given.keys() & named.keys())
        if twice:
            raise SpecError(f"Sql.statements: {twice[0]!r} is given both in the dict and as a keyword argument")
        super().__init__(statements={**given, **named})

    def __str__(self) -> str:
        return f"Sql({', '.join(self.statements)})"

    @field_validator("statements")
    @classmethod
    def _check_syntax(cls, given: dict[str, str]) -> dict[str, str]:
        for name, text in given.items():
            try:
                statement_of(text)
            except SpecError as error:
                # pydantic cannot handle a message with an unpaired surrogate.
                message = f"statement {name!r}, {error}".encode(errors="backslashreplace").decode()
                raise ValueError(message) from None
        return given

    def misfits(self, source: Topic, sinks: Sequence[DeclaredSink], beside: str) -> Iterator[str]:
        """Yield each mismatch with the source or sinks. `beside` names the statement that needs no sink."""
        parents = {sink.name: sink.derived_from for sink in sinks if sink.derived_from}
        sinks = [sink for sink in sinks if not sink.derived_from]
        names = [sink.name for sink in sinks]
        for name in self.statements:
            if name in parents:
                yield f"sink {name!r} is computed from {parents[name]!r}. Remove its statement"
            elif name not in (*names, beside):
                yield (
                    f"statement {name!r} does not match any sink. Use a sink's name ({', '.join(names)}), or {beside} "
                    "for rejected records"
                )
        for sink in sinks:
            if sink.name not in self.statements:
                yield f"sink {sink.name!r} has no statement. Add one that selects its declared columns from {RECORDS}"
        columns = [column.name for column in source.columns]
        for name, text in self.statements.items():
            statement = statement_of(text)
            misfit = statement.misfit(source.names, columns)
            if misfit:
                yield f"statement {name!r}, {misfit}"
        for sink in sinks:
            returns = statement_of(self.statements[sink.name]).returns if sink.name in self.statements else None
            missing = [c.name for c in sink.needed if returns is not None and c.name.lower() not in returns]
            if missing:
                yield (
                    f"statement {sink.name!r} does not return column {missing[0]!r}, which the sink declares. It "
                    f"returns {', '.join(sorted(returns or ()))}"
                )
