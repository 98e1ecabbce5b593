"""The interface of a rule: one limit on the values of a row."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, ClassVar, Self

from pydantic import BaseModel

from ratchet.errors import BadRow, SpecError
from ratchet.spec.columns import Column

if TYPE_CHECKING:
    import pyarrow as pa

Violation = tuple[int, str]
"""The index of a row, and the reason why it cannot be held. A reason never quotes a value."""

_RULES: dict[str, type[Rule]] = {}


class Rule(BaseModel, ABC, frozen=True, extra="forbid"):
    """A limit of a sink or destination.

    The ledger stores a rule's name and fields with each transaction, and a replay applies them again. A released rule
    therefore keeps its name, its fields and its verdicts; a stricter check is a new rule.
    """

    name: ClassVar[str]
    checks_aggregates: ClassVar[bool] = True
    """False if one row says nothing about its key's total. An Accumulate then passes only its key in `columns`."""
    halts_with: ClassVar[type[BadRow] | None] = None
    """If set, a violation raises this error whatever `on_bad_row` says, so the verdict may depend on other rows."""

    @classmethod
    def __pydantic_init_subclass__(cls, **kwargs: Any) -> None:
        if "name" in vars(cls):
            if _RULES.get(cls.name, cls).__qualname__ != cls.__qualname__:
                raise SpecError(f"Two row checks are named {cls.name!r}. Give {cls.__qualname__} another name.")
            _RULES[cls.name] = cls

    @abstractmethod
    def violations(self, rows: pa.Table, columns: Sequence[Column]) -> Iterable[Violation]:
        """Find the rows that exceed the limit. The verdict on a row must not depend on other rows.

        Args:
            rows: `columns`, with documents as JSON text, followed by `_partition`, `_offset` and `_n`. An Upsert's
                rows also have `_deleted`; a destination sees only the key of a deletion, and nulls elsewhere. An
                Accumulate's row is the state of a key that has only this row.
            columns: The sink's columns. In a replay they may lack one that the rule names, which it then ignores.
        """

    def using(self, ledger_url: str) -> Self:
        """Return the rule with access to the ledger's database, if it needs that."""
        return self

    def to_json(self) -> dict[str, Any]:
        return {"rule": self.name, **self.model_dump(mode="json")}

    @staticmethod
    def from_json(stored: Mapping[str, Any]) -> Rule:
        """Restore a stored rule, whose module must have been imported."""
        fields = dict(stored)
        name = fields.pop("rule")
        if name not in _RULES:
            raise SpecError(f"The transaction uses the unknown row check {name!r}. Import its module in the spec.")
        return _RULES[name].model_validate(fields)
