"""The validation that destinations in a directory or an object store have in common."""

from __future__ import annotations

from abc import ABC
from typing import Self

from pydantic import field_validator, model_validator

from ratchet.destinations.port import Destination
from ratchet.destinations.storage.local import normalize_directory
from ratchet.destinations.storage.locations import Location, check_connection, connection_type, is_in_store
from ratchet.spec.destination import ReachedBy


class StoredDestination(Destination, ABC, frozen=True):
    """Each subclass declares `store` and `partition_by`, because the order of fields affects the hash."""

    @field_validator("name")
    @classmethod
    def _normalize_name(cls, name: str) -> str:
        # Each location has exactly one address.
        return Location.parse(name).url if is_in_store(name) else normalize_directory(name)

    @model_validator(mode="after")
    def _check_store(self) -> Self:
        check_connection(self.name, self.connection)
        return self

    @field_validator("partition_by", mode="before", check_fields=False)
    @classmethod
    def _accept_one_column(cls, value: object) -> object:
        return (value,) if isinstance(value, str) else value

    @property
    def reached_by(self) -> ReachedBy:
        return connection_type(self.name)
