"""The port of sinks: what the protocol, the jobs and the operators ask of one, whatever its kind."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field, replace
from datetime import timedelta
from typing import TYPE_CHECKING, Any, ClassVar

from sqlalchemy import Connection, FromClause, Select, Table

from ratchet.ledger.schema import DELTA_SCHEMA
from ratchet.ledger.topics import Topics
from ratchet.ledger.work import ChunkSum, OffsetRange, Relation
from ratchet.sinks.revisions import released
from ratchet.sinks.types import SENT, SOURCE, TXID, WRITER
from ratchet.spec.columns import Column, parse_columns
from ratchet.spec.parts import DeclaredSink
from ratchet.values.record_set import RecordSet

if TYPE_CHECKING:
    import pyarrow as pa

    from ratchet.sinks.delta_search import DeltaSearch
    from ratchet.sinks.revisions.measuring import Measurement

Applied = dict[str, object]
"""What a commit notes of one sink: `rows`, `columns` as they were then, and `fingerprint` where there is a fold.

And `renames`, how often columns had been renamed before, where any were.
"""
KEPT = "kept"
"""The entry of a keyed sink's result with the `rows` and `writers` that a partial revision has left in place."""


@dataclass(frozen=True)
class Rows:
    """The rows of one transaction that some writers have written for one sink, and the table that has them."""

    relation: Relation
    txid: int
    writers: tuple[int, ...]
    count: int
    """How many the votes say that there are."""
    duplicates: int = 0
    """The number of further rows that the writers of a First have dropped."""


@dataclass(frozen=True)
class Voted:
    """What was committed of one transaction for one sink: the sum of its votes, and what the commit noted."""

    txid: int
    rows: int
    checksum: int
    applied: Mapping[str, object] | None
    names: Callable[[str], str] = str
    """What a column that was written is called today."""
    revision: int = 0
    parts: tuple[Voted, ...] = ()
    """If a revision has left rows in place, the commits that wrote rows, oldest first."""
    chunks: ChunkSum | None = None
    """As in the votes of one commit."""

    @property
    def columns(self) -> tuple[Column, ...] | None:
        """The declared columns that its rows were written with, by today's names; None where nothing was noted."""
        said = (self.applied or {}).get("columns")
        if not isinstance(said, list):
            return None
        return tuple(replace(c, name=self.names(c.name)) for c in parse_columns(", ".join(map(str, said))))

    @property
    def all_columns(self) -> tuple[Column, ...]:
        """The columns that any of its rows were written with. After a release, `columns` has only the release's."""
        return tuple({c.name: c for part in (*self.parts, self) for c in part.columns or ()}.values())

    @property
    def base_columns(self) -> tuple[Column, ...] | None:
        """The columns of all rows of an append-only sink but those of `releases`."""
        return (self.parts[0] if self.parts else self).columns

    @property
    def releases(self) -> tuple[tuple[str, tuple[Column, ...]], ...]:
        """The encoded positions and the columns of each release since the columns changed, oldest first.

        A record that several of them processed got its rows from the last one.
        """
        entries = (((part.applied or {}).get(released.KEY), part) for part in self.parts[1:])
        return tuple((str(positions), part.columns or ()) for positions, part in entries if positions)

    def has_other_columns(self, declared: tuple[Column, ...]) -> bool:
        """Whether any row was written with other names, types or order than these."""
        return any(
            [(c.name, c.type) for c in part.columns or declared] != [(c.name, c.type) for c in declared]
            for part in self.parts or (self,)
            if part.rows
        )


@dataclass(frozen=True)
class Release:
    """Which dead letters a release takes, and what it adds to.

    They are those of its transaction whose errors contain the text `errors`; its votes say that there are `letters`.
    `before` is what was committed of the transaction for the sink, None where that is nothing.
    """

    errors: str
    letters: int
    before: Voted | None
    positions: str | None = None
    """The encoded positions of the dead letters, if an append-only sink has older rows with other columns."""


@dataclass(frozen=True, kw_only=True)
class Followers:
    """The replays of the next transactions, which are committed together with a delta."""

    staged: Table
    rows: Mapping[int, int]
    """The number of staged rows for each of the consecutive txids."""
    committed: tuple[Voted, ...]
    """The results that they replace, if the sink has totals."""


@dataclass(frozen=True)
class Delta:
    """What one transaction contributes to one sink, as its commit folds it; `rows` says where that stands."""

    pipeline: str
    topics: Topics
    txid: int
    rows: Rows
    replaces: bool
    """Whether an older revision's delta is to give way to this one, or where this is a release, to be added to."""
    since: int = 1
    """Among the transactions from this one on, and before `until`, each Kafka key has one partition."""
    until: int | None = None
    """The first one of those whose keys have gone to other partitions; None where there is none yet."""
    private: bool = False
    """Whether errors must not show keys."""
    renames: int = 0
    """How often columns of the sink's table have been renamed."""
    release: Release | None = None
    """Where the rows are added to the older ones, and take the place of dead letters alone."""
    awaited_as: int | None = None
    """The number of the revision, where destinations have to hear which keys it takes rows away from."""
    has_totals: bool = False
    """Whether a revision must find out if the rows that it replaces were modified outside ratchet."""
    committed: Voted | None = None
    """The result that a replay replaces."""
    records: int | None = None
    """The number of records that were read."""
    measurement: Measurement | None = None
    """Receives the old and the new rows of a revision."""
    truncation: int | None = None
    """The offset of a truncation of the source table that this commit applies."""
    replaced: RecordSet | None = None
    """The records whose rows a partial revision replaces."""
    followers: Followers | None = None

    @property
    def last_txid(self) -> int:
        return max(self.followers.rows) if self.followers else self.txid

    def of_follower(self, txid: int) -> Delta:
        """Return what `Sink.noted` needs to know of a follower."""
        assert self.followers is not None, "only a batch has followers"
        return replace(self, txid=txid, rows=Rows(self.rows.relation, txid, (), self.followers.rows[txid]))


@dataclass(frozen=True)
class Touched:
    """The keys of rows that a revision has exchanged, and what they fold to up to a head: two temporary tables."""

    keys: Table
    folded: Table
    head: int
    search: DeltaSearch
    """For further searches of the deltas in the same database transaction."""
    previous: Table | None = None
    """If the sink has totals and the replaced delta was intact, what the keys folded to before the revision."""
    fingerprint: int | None = None
    """The new delta's fingerprint, if a second connection has computed it."""
    kept: Mapping[int, int] = field(default_factory=dict[int, int])
    """The number of rows that a partial revision has left in place, by writer."""


@dataclass(frozen=True)
class Taken:
    """The rows that a release or a partial revision has deleted: how many, and the sum of their hashes."""

    rows: int
    checksum: int


@dataclass(frozen=True)
class Stretch:
    """The transactions of a pipeline from `first` to `last`, whose rows readers see.

    Up to `compacted` single deltas are merged into a base. `say` is told how far a check has come, in a line.
    """

    pipeline: str
    first: int
    last: int
    compacted: int
    say: Callable[[str], None]


@dataclass(frozen=True)
class Check:
    """One thing that was looked at: what, how much of it, and what is wrong, one line a fault."""

    what: str
    checked: int
    faults: tuple[str, ...]
    unchecked: tuple[str, ...] = ()
    """The parts that were left out, each with its reason."""


class Sink(DeclaredSink, ABC, frozen=True):
    """A sink of a pipeline; the dead letters are one.

    Spark's tasks write the rows of a transaction once, into the delta table; what readers see is decided by the head.
    All methods that take a connection work in the caller's database transaction and never end it. Their errors are
    StageMismatch where rows are not what was voted, and Refused where the data breaks a rule of the sink.
    """

    kind: str
    """What tells its declaration from those of other sinks."""
    has_positions: ClassVar[bool] = True
    """Whether each written row names the record that it comes from."""
    is_view: ClassVar[bool] = False
    """Whether readers see a view over the delta table, and not a table of their own."""
    updates_keys: ClassVar[bool] = True
    """Whether a transaction can change the row that an earlier one gave a key."""

    # declares

    @property
    def working(self) -> Sink:
        """The sink that does the work: this one, or another kind that the declaration asks for."""
        return self

    @property
    @abstractmethod
    def written(self) -> tuple[Column, ...]:
        """The columns that a job writes, in order, without those that the writer adds."""

    @property
    def added(self) -> tuple[Column, ...]:
        """The columns that the writer adds to each row."""
        return (TXID, WRITER, SOURCE) if self.has_positions else (TXID, WRITER)

    @property
    def stored(self) -> tuple[Column, ...]:
        """The columns of the delta table: hidden ones in front, so that columns that come later follow them."""
        hidden = [c for c in self.written if c.name.startswith("_")]
        return (*self.added, *hidden, *self.declared)

    @property
    def declared(self) -> tuple[Column, ...]:
        """The written columns that are not hidden."""
        return tuple(c for c in self.written if not c.name.startswith("_"))

    def to_store(self, rows: pa.Table) -> pa.Table:
        """Return the rows that a delta needs in place of these."""
        return self.combine(rows)

    def with_nullable_columns(self) -> Sink:
        """Return the sink that takes committed rows again, in which a column that was added since is null."""
        if not (ddl := getattr(self, "columns", "")):
            return self
        nullable = (str(replace(column, nullable=True)) for column in parse_columns(ddl))
        return self.model_copy(update={"columns": ", ".join(nullable)})

    def uncombined(self, rows: pa.Table) -> pa.Table:
        """Return each row with the declared columns, as it would be written if it were the only one of its key."""
        return rows

    def stored_as(self, new: str, old: str) -> dict[str, str]:
        """{column of the tables: what it was called}, of a declared column that was called otherwise."""
        return {new: old}

    @property
    def renamed_indexes(self) -> dict[str, str]:
        """{index of its first table: what it was called}, where its name comes from columns that are renamed."""
        return {}

    @property
    def unsorted_text(self) -> list[str]:
        """The text columns of its first table whose sort order affects no result."""
        return []

    def noted(self, of: Delta) -> Applied:
        """What a commit notes of a delta."""
        renames = {"renames": of.renames} if of.renames else {}
        positions = {released.KEY: of.release.positions} if of.release and of.release.positions else {}
        return {"rows": of.rows.count, "columns": list(map(str, self.declared)), **renames, **positions}

    @property
    def home(self) -> Relation:
        """Its delta table, where the rows of transactions are written that are no revisions."""
        return DELTA_SCHEMA, ".".join(self.table)

    @property
    def hides_replays(self) -> bool:
        """Whether a replay can write its rows to the delta table before it commits; see `hidden`."""
        return False

    @property
    def revises_in_place(self) -> bool:
        """Whether a partial revision leaves the other records' rows in the delta table. If not, it stages them too."""
        return self.has_positions and not self.is_direct

    @property
    def stages(self) -> bool:
        """Whether rows of all transactions, and not only of revisions, are staged and copied by their commit."""
        return False

    @property
    @abstractmethod
    def target(self) -> Table:
        """What readers see."""

    @property
    @abstractmethod
    def tables(self) -> tuple[Table, ...]:
        """The tables that `migrate` makes."""

    @property
    def brings_table(self) -> bool:
        """Whether the table is a user's own: it has to be there, and is checked and never altered."""
        return False

    @property
    def meaning(self) -> dict[str, object]:
        """What its deltas mean, as it is stored beside its table: another meaning would make other state of them.

        And what readers see of it, by which those who have no spec know whose the table is.
        """
        shows = "view" if self.is_view else "own" if self.brings_table else "table"
        # The ledger records results by sink name, so `orders` and `public.orders` are not interchangeable.
        prefix = {"prefix": "public"} if self.name.startswith("public.") else {}
        return {"kind": self.kind, "shows": shows, **prefix}

    @property
    def key_columns(self) -> tuple[Column, ...]:
        """The columns that make a row one of its kind; none where every row is kept."""
        return ()

    @property
    def key_names(self) -> list[str]:
        """Their names."""
        return [c.name for c in self.key_columns]

    @property
    def sent(self) -> tuple[Column, ...]:
        """The hidden columns that its rows have in destinations."""
        return SENT

    @property
    def unique(self) -> tuple[tuple[str, ...], ...]:
        """For each of `tables` the columns that tell its rows apart; empty where nothing does."""
        return tuple(() for _ in self.tables)

    @property
    def shown(self) -> str:
        """The table's name as people write it, without `public`."""
        return ".".join(self.table).removeprefix("public.")

    @property
    @abstractmethod
    def described(self) -> str:
        """What the sink keeps, in Markdown, for the page of the DAG."""

    # combines

    @abstractmethod
    def combine(self, rows: pa.Table) -> pa.Table:
        """The written columns of some rows of one slice, which have the needed columns and their positions.

        A sink with keys makes one row of those of one key. TransformError where a value cannot be kept.
        """

    # checks

    def fault(self, conn: Connection, rows: Rows, ranges: Iterable[OffsetRange]) -> str | None:
        """What is wrong with rows that writers' spans do not vouch for, in a line; None where that cannot be known."""
        return None

    # folds

    @abstractmethod
    def fold(self, conn: Connection, of: Delta) -> Applied:
        """Make the delta part of what readers see, together with the head that the caller moves."""

    @abstractmethod
    def replace(self, conn: Connection, of: Delta, head: int) -> Touched | Taken | None:
        """Put a revision's rows in place of the older ones in the delta table; the caller holds the lock on rows.

        Those of a release are added, and only the dead letters that it takes give way. Where there are keys, returns
        those that are touched, folded up to this head: what is much to read is read here, while others commit.
        """

    @abstractmethod
    def refold(self, conn: Connection, of: Delta, left: Touched | Taken | None, head: int) -> Applied:
        """Make what `replace` has put there part of what readers see; the caller holds the commit lock.

        `left` is what `replace` has returned; the head may be further by now.
        """

    # verifies

    @abstractmethod
    def txids(self, pipeline: str, since: int, head: int) -> Select[tuple[int]]:
        """SELECT, as `_txid`, every txid from `since` to the head that rows of the sink carry."""

    @abstractmethod
    def verify(self, conn: Connection, of: Stretch, voted: Iterable[Voted]) -> Check:
        """Hold what the sink keeps of a stretch of transactions against what was committed, in the order of txids.

        In memory are some bytes for each transaction of the stretch, and no rows.
        """

    def verify_state(self, conn: Connection, since: int, head: int) -> Check | None:
        """Hold the state against what the deltas fold to, of the keys that a transaction from `since` on has touched;
        None where there is no state.
        """
        return None

    def contents(self, conn: Connection, of: Voted) -> tuple[int, int]:
        """(rows, checksum) of one transaction's delta, one row a key where there are keys."""
        return of.rows, of.checksum

    # compares

    @property
    @abstractmethod
    def identity(self) -> tuple[str, ...]:
        """The columns that tell the rows of one transaction's delta apart."""

    @abstractmethod
    def rows_of(self, pipeline: str, txid: int) -> Select[Any]:
        """The rows that a committed transaction has in the delta table, or in a user's own."""

    @abstractmethod
    def one_each(self, rows: FromClause) -> Select[Any]:
        """The written columns of rows of one transaction, one row for each identity."""

    # expires

    @property
    def expires_after(self) -> timedelta | None:
        """How long its rows are kept after their commit; None where that is for ever."""
        return None

    def expire(self, conn: Connection, after: int, until: int) -> int:
        """Delete the rows of transactions behind `after` up to `until`; how many there were."""
        return 0

    # compacts

    @property
    def is_compacted(self) -> bool:
        """Whether old deltas are merged."""
        return False

    def merge(self, conn: Connection, after: int, until: int) -> int:
        """Merge the deltas up to `until`, where `after` is up to where that was done; how many rows went."""
        return 0
