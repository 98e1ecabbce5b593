"""The fields that `Custom` and `TwoPhase` share."""

from __future__ import annotations

import json
from abc import ABC
from collections.abc import Sequence
from dataclasses import asdict
from datetime import timedelta

from pydantic import Field, field_validator

from ratchet.checks.rule import Rule
from ratchet.destinations.connections import Connections, ConnectionType
from ratchet.destinations.port import Destination, Owner
from ratchet.spec.columns import Column
from ratchet.spec.reference import Reference, TimeLimit


class UserClassConfig(Destination, ABC, frozen=True):
    """The settings of a destination that a user's class implements."""

    name: Reference = Field(kw_only=False)
    """The class, as `module:Class`. Its constructor takes a `Context`."""
    target: str = Field(kw_only=False, min_length=1, max_length=1000)
    """The directory, table or key prefix that the class writes. Together with the connection it identifies the
    destination, so the class can be renamed."""
    connection_id: str | None = Field(default=None, alias="connection", min_length=1)
    """The ID of an Airflow connection of any type."""
    revisable: bool = False
    """Whether the class can replace the rows of an Append's transaction. Otherwise the pipeline refuses replays. The
    rows of a keyed sink can always be replaced."""
    timeout: TimeLimit = timedelta(minutes=2)
    """How long one call of a method may take. Keep it well below the 10 minutes that a maintenance task has."""

    @field_validator("target")
    @classmethod
    def _is_one_line(cls, target: str) -> str:
        if not target.isprintable():
            raise ValueError("the target contains a control character. Use a single line of text")
        return target

    @property
    def can_revise(self) -> bool:  # pyright: ignore[reportIncompatibleVariableOverride]
        return self.revisable

    @property
    def user_class(self) -> str:
        return self.name

    @property
    def reached_by(self) -> str:
        return "path" if self.connection_id is None else "generic"

    @property
    def connection(self) -> str | None:
        return self.connection_id

    @property
    def address(self) -> str:
        return f"{self.connection_id or 'custom'}:{self.target}"

    def resolve_connection(self, connections: Connections) -> str:
        if self.connection_id is None:
            return ""
        return json.dumps(asdict(connections.get(self.connection_id, ConnectionType(name="generic", any_type=True))))

    def misfit(self, fields: Sequence[Column], key: Sequence[Column]) -> str | None:
        return None

    def limits(self, owner: Owner) -> Sequence[Rule]:
        # Loading a spec must not import Arrow.
        from ratchet.destinations.custom.limits import RULES

        return RULES
