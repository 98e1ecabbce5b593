"""OpenLineage dataset names for destinations.

They follow https://openlineage.io/docs/spec/naming, so that they match other tools' events. They never contain
credentials.
"""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class Dataset:
    """An OpenLineage dataset identifier."""

    namespace: str
    name: str

    @classmethod
    def of_table(cls, host: str, port: int | str, database: str, place: tuple[str, str]) -> Dataset:
        """Identify a PostgreSQL table; `place` is (schema, name)."""
        return cls(f"postgres://{host}:{port}", ".".join((database, *place)))

    @classmethod
    def of_topic(cls, servers: str, topic: str) -> Dataset:
        """Identify a Kafka topic, using the first bootstrap server."""
        first = servers.split(",")[0].rpartition("://")[2].strip()
        return cls(f"kafka://{first if ':' in first else f'{first}:9092'}", topic)

    @classmethod
    def of_place(cls, place: str) -> Dataset:
        """Identify a location given as a path, `file:///…` or `s3://bucket/key`."""
        path = place.removeprefix("file://").removeprefix("file:")
        scheme, separated, rest = path.partition("://")
        if not separated:
            return cls("file", path.rstrip("/"))
        authority, _, key = rest.partition("/")
        scheme = "s3" if scheme in ("s3a", "s3n") else scheme
        return cls(f"{scheme}://{authority}", key.rstrip("/"))
