"""The interface that every destination implements."""

from __future__ import annotations

import json
from abc import ABC, abstractmethod
from collections.abc import Generator, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import TYPE_CHECKING, ClassVar

from ratchet.destinations.connections import Connections
from ratchet.destinations.dataset import Dataset
from ratchet.destinations.reader import Reader
from ratchet.destinations.storage import azure, gcs, s3
from ratchet.errors import DestinationRefused, DestinationUnreachable, SettingsError
from ratchet.sinks.types import SENT
from ratchet.spec.columns import Column
from ratchet.spec.destination import DeclaredDestination
from ratchet.spec.quoting import command_for
from ratchet.values.endpoint import Endpoint

if TYPE_CHECKING:
    from ratchet.checks.rule import Rule
    from ratchet.destinations.content import Change, Content, Puts
    from ratchet.sinks.port import Sink
    from ratchet.spec.pipeline import Pipeline


@dataclass(frozen=True)
class Mark:
    """A commit marker: the sequence number of the last step that a destination applied, and its random token."""

    step: int
    token: int

    def __str__(self) -> str:
        return f"sequence number {self.step} ({self.token:016x})"


@dataclass(frozen=True)
class Owner:
    """The pipeline and sink that write to a destination, with the declared columns."""

    pipeline: str
    sink: str
    fields: tuple[Column, ...]
    renamed: tuple[tuple[str, str], ...] = ()
    """Pairs of (current name, previous name)."""
    private: bool = False
    """Whether errors must not show values."""
    added: tuple[Column, ...] = SENT
    """The metadata columns that ratchet adds to every row."""
    key: tuple[Column, ...] = ()
    """The key columns, or none for an append-only sink."""
    direct: bool = field(default=False, repr=False)
    """Whether the destination has the only copy of the rows."""

    @classmethod
    def of(cls, spec: Pipeline, sink: Sink) -> Owner:
        return cls(
            spec.name, sink.name, sink.declared, sink.renamed, spec.private, sink.sent, sink.key_columns, sink.is_direct
        )

    @property
    def columns(self) -> tuple[Column, ...]:
        return (*self.fields, *self.added)

    def remedy(self, rebuild: str) -> str:
        """Return the advice for incompatible columns: `rebuild`, unless there is no copy to rebuild from."""
        return "Restore the previous declaration, or add a new sink with another location." if self.direct else rebuild

    def __str__(self) -> str:
        return f"{self.pipeline}: {self.sink}"


class Undecided(Exception):
    """The marker is unknown, because a write is in progress or was left unfinished."""


class Presence(Enum):
    """What a store holds, apart from its commit marker."""

    UNKNOWN = auto()
    MISSING = auto()
    EMPTY = auto()
    """It has no rows, or only users' rows that the client never changes."""
    ROWS = auto()
    """It has rows. A store that has a marker may also report this without looking."""
    FOREIGN = auto()
    """It has rows, but lacks the columns or properties that ratchet writes."""


class Outside(ABC):
    """A destination's client, open for one pipeline and sink.

    Any method may raise DestinationRefused if the system rejects a change, or DestinationUnreachable if it does not
    respond. After the latter, only the marker shows whether the change took effect.
    """

    GONE: ClassVar = "its commit marker is missing"
    """The message for a destination that was started but has no marker."""
    EXCLUSIVE: ClassVar[bool] = False
    """Whether `mark` and `start` can disturb a delivery in progress, and so must wait for the send lock."""
    SUPPORTS_TRIALS: ClassVar[bool] = True
    """Whether a delivery changes nothing if reading its rows fails, which the search for a refused row relies on."""
    EXACT_TRIALS: ClassVar[bool] = False
    """Whether a trial delivery reports every refusal that a real delivery of the same rows would."""
    RECORDS_OWNER: ClassVar[bool] = False
    """Whether the marker is stored with its pipeline and sink, so that `mark` never returns another sink's."""

    written_version: str | None = None
    """The version that this client's last write created, as the log shows it: "table version 4"."""

    def cause_of(self, error: DestinationRefused) -> object:
        """Return a value that is equal for refusals with the same cause.

        A destination must override this if it can refuse a valid row because other rows are missing from a trial.
        """
        return None

    @abstractmethod
    def mark(self) -> Mark | None:
        """Return the stored marker, or None if the destination has never been started."""

    def look(self) -> Mark | None:
        """Read the marker without disturbing a delivery in progress.

        Raises Undecided if the marker is unknown until that delivery ends.
        """
        return self.mark()

    @abstractmethod
    def start(self, mark: Mark) -> None:
        """Store the first marker. Do nothing if there is one already, regardless of its owner."""

    @abstractmethod
    def apply(self, at: Mark, to: Mark, change: Change | Puts) -> bool:
        """Atomically write the rows and move the marker. Return False, changing nothing, if it is not `at`.

        A `Change` appends the rows of the step after `at`, or replaces those of its transaction. `Puts` replaces or
        deletes the row of each key.
        """

    def presence(self) -> Presence:
        """Report whether the table exists and has rows, without changing it."""
        return Presence.UNKNOWN

    def check_restart(self, at: Mark | None, to: Mark, content: Content | None) -> None:  # noqa: B027
        """Raise DestinationRefused if `restart` is known to refuse these arguments. A dry run calls this instead."""

    def counted(self) -> Iterable[tuple[int, int]] | None:
        """Count the stored rows that have a txid, as (txid, count) pairs in which a txid may repeat.

        Return None if the destination cannot count its rows.
        """
        return None

    @contextmanager
    def open_reader(self) -> Generator[tuple[Mark | None, Reader] | None]:
        """Pin the current version, and yield its marker and a reader. Yield None if rows cannot be read back."""
        yield None

    @abstractmethod
    def restart(self, at: Mark | None, to: Mark, content: Content | None) -> bool:
        """Replace all rows, or keep them if `content` is None, and move the marker.

        Return False, changing nothing, if the marker is not `at`. Raise DestinationRefused if rows cannot be replaced.
        """


def no_answer(where: str, said: str) -> DestinationUnreachable:
    """Build the error for a destination that did not respond, which leaves the outcome unknown."""
    return DestinationUnreachable(
        f"{where}: {said.rstrip('.')}. Committed rows will be delivered once the destination is reachable."
    )


def no_entry(where: str, said: str, owner: Owner, address: str) -> DestinationRefused:
    """Build the error for a rejected change. The marker shows whether it took effect."""
    if owner.direct:
        return DestinationRefused(f"{where}: {said.rstrip('.')}. Correct the cause in the destination.")
    return DestinationRefused(
        f"{where}: {said.rstrip('.')}. Delivery will resume from the commit marker. Correct the cause in the "
        f"destination, or run `{command_for('detach', owner.pipeline, address)}`."
    )


def foreign_rows(where: str) -> DestinationRefused:
    """Build the error for a store that another writer has filled."""
    return DestinationRefused(
        f"{where} already contains rows that this pipeline did not write; nothing was changed. Use another table or "
        "location, or empty this one."
    )


def missing_table(where: str) -> DestinationRefused:
    """Build the error for a marker that has outlived its table."""
    return DestinationRefused(
        f"{where} has a commit marker but does not exist; the table was dropped. Run `ratchet attach` with --anew to "
        "rebuild it, or with --from-here to create an empty one."
    )


Reach = AbstractContextManager[Outside]
Registries = Mapping[str, Endpoint]
"""Schema registries by connection ID."""
NONE: Registries = {}


class Destination(DeclaredDestination, ABC, frozen=True):
    """A destination in a spec, which can open its client."""

    ratchet_extra: ClassVar[str | None] = None
    """The extra of ratchet's own distribution that installs the client library, if one is needed."""

    def resolve_connection(self, connections: Connections) -> str:
        """Return the text that `open`, `read_limits` and `dataset` receive as `by`.

        Override this for a new connection type. The default handles the values of `ReachedBy`, and returns an empty
        string for a path, a libpq URL for PostgreSQL, and client properties as JSON for the others.

        Raises:
            SettingsError: The connection is missing or invalid.
        """
        match self.reached_by:
            case "path":
                return ""
            case "postgres":
                return connections.postgres_url(self.connection or "")
            case "kafka":
                return json.dumps(dict(connections.kafka_properties(self.connection)))
            case "aws":
                return s3.resolve_store(connections, self.connection or "")
            case "wasb":
                return azure.resolve_store(connections, self.connection or "")
            case "google_cloud_platform":
                return gcs.resolve_store(connections, self.connection or "")
            case "iceberg":
                from ratchet.destinations.iceberg.catalog import resolve_catalog

                return resolve_catalog(connections, self.connection or "")
            case other:
                raise SettingsError(
                    f"Destination {self.address} has the unknown connection type {other!r}. "
                    f"Implement resolve_connection() in {type(self).__name__}."
                )

    @abstractmethod
    def open(self, owner: Owner, by: str, registries: Registries = NONE) -> Reach:
        """Return a context manager that yields the client.

        `by` is the result of `resolve_connection`, and `registries` has the schema registries that the destination
        names.
        """

    def limits(self, owner: Owner) -> Sequence[Rule]:
        """Return the rules that rows must pass before the vote, as far as they are known without a server."""
        return ()

    def read_limits(self, owner: Owner, by: str) -> Sequence[Rule] | None:
        """Ask the destination for its rules, which replace those of `limits`. Return None to use those.

        Every begin task calls this, so it must be quick and change nothing.

        Raises:
            RatchetError: The destination did not answer. Its previous answer stays in force.
        """
        return None

    def read_quota(self, by: str) -> float | None:
        """Return the bytes per second that a log accepts: infinity without a quota, and None if that is unknown."""
        return None

    def read_own_quota(self, by: str) -> float | None:
        """Like `read_quota`, but without the quotas that may be those of other users."""
        return None

    def dataset(self, by: str) -> Dataset | None:
        """Return the OpenLineage dataset, or None to omit it. This may contact the server."""
        return None
