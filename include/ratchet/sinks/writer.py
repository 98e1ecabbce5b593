"""The writer: the rows of one attempt of one Spark task, for all its sinks, in one database transaction."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager
from dataclasses import dataclass, field, replace
from functools import lru_cache
from itertools import chain
from threading import get_ident
from types import TracebackType

import psycopg
import pyarrow as pa
from psycopg import sql
from sqlalchemy import BigInteger, Connection, Select, insert, literal
from sqlalchemy.exc import DBAPIError

from ratchet.errors import Fenced, LedgerUnreachable, TransformError, WritingFailed
from ratchet.ledger import chunks, row_chunks, writers
from ratchet.ledger.connection import Ledger, be_patient, be_quick, driver_of
from ratchet.ledger.database.linger import closing_after
from ratchet.ledger.fence import hold_try
from ratchet.ledger.records import kept
from ratchet.ledger.records.manifest import Chunk
from ratchet.ledger.work import ChunkSum, OffsetRange, Relation, SinkVote, SliceToken, SliceWork, Tag, clause, counted
from ratchet.sinks import chunks as chunk_codec
from ratchet.sinks import delta
from ratchet.sinks.checksum import MODULUS, batch_checksum
from ratchet.sinks.encoding.binary import COPY_BEGINS, COPY_ENDS, encode_batch, wire_batch
from ratchet.sinks.encoding.forms import canonicalize
from ratchet.sinks.encoding.spans import Span, outside_ranges
from ratchet.sinks.first import First
from ratchet.sinks.port import Sink
from ratchet.sinks.positions import PositionLog
from ratchet.sinks.staging import Attempt, Staging, StagingWriter
from ratchet.sinks.types import PIPELINE, SOURCE, TXID, WRITER
from ratchet.sinks.upsert import Upsert
from ratchet.spec.pipeline import Pipeline
from ratchet.values.arrow import arrow_type, repeated
from ratchet.values.withheld import postgres_said

BUFFER_ROWS = 250_000
BUFFER_BYTES = 8 * 2**20
"""What a writer keeps of one sink's rows before it combines and sends them; memory is bounded by it."""
_BUFFERS = 4
"""All sinks together hold at most this many full buffers."""

LINGER_SECONDS = 1

SENT_ROWS = 10_000
"""So many of them are turned into PostgreSQL's form at once."""

_ENDED = (
    psycopg.errors.AdminShutdown,
    psycopg.errors.CrashShutdown,
    psycopg.errors.IdleInTransactionSessionTimeout,
)
"""With these PostgreSQL ends the session, which this end may notice later."""


@dataclass(frozen=True)
class Into:
    """Where a slice's rows are written, carried to the workers by value.

    `relations` maps a sink to its table; `source` is the number of the topic, which each row carries. `private` keeps
    values out of errors.
    """

    ledger_url: str
    token: SliceToken
    ranges: tuple[OffsetRange, ...]
    relations: Mapping[str, Relation]
    source: int
    private: bool = False
    stagings: Mapping[str, Staging] = field(default_factory=dict[str, Staging])
    """How each direct sink is written."""
    keeps_chunks: bool = False
    """Whether keyed sinks store the rows of single records."""

    @classmethod
    def of(cls, spec: Pipeline, ledger_url: str, work: SliceWork, stagings: Mapping[str, Staging]) -> Into:
        options = spec.private, stagings, keeps_chunks(spec, work)
        return cls(ledger_url, work.token, work.ranges, work.relations, work.source, *options)

    def __repr__(self) -> str:
        # The URL holds a password, and Spark may print a plan.
        return f"Into({self.token}, {', '.join('.'.join(relation) for relation in self.relations.values())})"


def keeps_chunks(spec: Pipeline, work: SliceWork) -> bool:
    """Whether keyed sinks store the rows of single records."""
    return bool(spec.keep_deltas or spec.keep_records or work.kept)


@dataclass(frozen=True)
class Written:
    """What a writer has written for one sink: its number, 0 where it has no row, rows, and their checksum."""

    writer: int = 0
    rows: int = 0
    checksum: int = 0
    manifest: str | None = None
    """Set for a direct sink."""
    chunks: Sequence[int] | None = None
    """A `ChunkSum`, if the sink stores row chunks."""
    duplicates: int = 0


def vote_for(accepted: Iterable[Written]) -> SinkVote:
    """Combine the reports of the attempts that Spark accepted."""
    done = sorted(accepted, key=lambda each: each.writer)
    checksum = sum(each.checksum for each in done) % MODULUS
    manifests = tuple(each.manifest for each in done if each.manifest)
    rows = sum(each.rows for each in done)
    sums = [each.chunks for each in done if each.chunks is not None]
    chunk_sum = ChunkSum.total(sums) if sums else None
    duplicates = sum(each.duplicates for each in done)
    return SinkVote(tuple(each.writer for each in done), rows, checksum, manifests, chunk_sum, None, duplicates)


class _Going:
    """What is on its way to one sink."""

    def __init__(self) -> None:
        self.done = Written()
        self.waiting: list[pa.Table] = []
        self.waiting_rows = self.waiting_bytes = 0
        self.spans = Span()
        self.chunks: list[ChunkSum] = []
        self.has_copied = False
        self.files: tuple[StagingWriter, PositionLog] | None = None


class Writer:
    """Writes the rows of one task attempt, once; nothing of them stays unless `finish` returns.

    For each sink the attempt is a writer of its own, whose number its rows carry. Raises Fenced when the try is not the
    current one any more, TransformError for a row that the table does not take, WritingFailed, LedgerUnreachable.
    Without rows there is no database transaction.
    """

    def __init__(self, into: Into, tag: Tag, sinks: Sequence[Sink], *, lingers: bool = False):
        """With `lingers`, the connection stays open for a moment, for this thread's next writer."""
        self._lingers = lingers
        self._into, self._tag, self._sinks = into, tag, sinks
        self._going = {sink.name: _Going() for sink in sinks}
        self._open = ExitStack()
        self._conn: Connection | None = None
        self._has_kept = False

    def __enter__(self) -> Writer:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, raised: BaseException | None, trace: TracebackType | None
    ) -> None:
        # What the connection has lost meanwhile is noticed here.
        with self._told():
            self._open.__exit__(kind, raised, trace)
        pa.default_memory_pool().release_unused()

    def write(self, sink: Sink, rows: pa.Table, *, normalized: bool = False) -> None:
        """Take rows with the columns that the sink needs and their positions, which must be of the slice."""
        if not rows.num_rows:
            return
        check_own(sink, rows, self._into.ranges)
        going = self._going[sink.name]
        going.spans.add(rows)
        if not normalized:
            rows = canonicalize(sink.name, rows, sink.needed, private=self._into.private)
        going.waiting.append(rows)
        going.waiting_rows += rows.num_rows
        going.waiting_bytes += rows.nbytes
        # Each sorted flush of these sinks is a pass over the delta's key index, so they may use all the buffers.
        buffers = _BUFFERS if isinstance(sink, Upsert | First) else 1
        if going.waiting_rows >= buffers * BUFFER_ROWS or going.waiting_bytes >= buffers * BUFFER_BYTES:
            self._flush(sink)
        elif sum(each.waiting_bytes for each in self._going.values()) > _BUFFERS * BUFFER_BYTES:
            self._flush(max(self._sinks, key=lambda each: self._going[each.name].waiting_bytes))

    def write_chunk(self, sink: Sink, decoded: chunk_codec.Decoded) -> None:
        """Write the rows of a committed row chunk again."""
        self._flush(sink)
        going = self._going[sink.name]
        going.spans.add(decoded.rows)
        going.waiting.append(decoded.rows)
        self._flush(sink, decoded.measures, decoded.chunk)

    def keep_chunk(self, sink: Sink, decoded: chunk_codec.Decoded) -> None:
        """Store rows that still lose against others in the delta table as a chunk, without writing any there."""
        going, chunk = self._going[sink.name], decoded.chunk or chunk_codec.encode(sink, decoded.rows, None)
        with self._told(), self._refusals(sink.name):
            self._connect()
            going.done = going.done if going.done.writer else Written(self._register(sink))
            self._store_chunk(sink, going.done.writer, chunk)

    def copy_stored(self, sink: Sink, rows: Select) -> None:
        """Copy committed rows of the delta table, within PostgreSQL. The commit checks them by their fingerprint."""
        going, into = self._going[sink.name], delta.table(self._into.relations[sink.name], sink)
        with self._told(), self._refusals(sink.name), _as_the_driver_says_it():
            self._connect()
            assert self._conn is not None
            writer = going.done.writer or self._register(sink)
            added = {TXID.name: self._into.token.txid, WRITER.name: writer, SOURCE.name: self._into.source}
            rows = rows.add_columns(*(literal(value, BigInteger).label(name) for name, value in added.items()))
            copying = insert(into).from_select(rows.selected_columns.keys(), rows)
            count = self._conn.execute(copying.execution_options(preserve_rowcount=True)).rowcount
        going.done, going.has_copied = replace(going.done, writer=writer, rows=going.done.rows + count), True

    def keep(self, encoded: Sequence[Chunk]) -> None:
        """Store chunks of the task's input records, which all have the same writer number."""
        token = self._into.token
        with self._told(), self._refusals(kept.WRITER_NAME):
            self._connect()
            assert self._conn is not None
            if not self._has_kept:
                number, self._has_kept = encoded[0][0].writer, True
                with _as_the_driver_says_it():
                    writers.register(self._conn, token, self._tag, kept.WRITER_NAME, kept.RELATION, number)
            kept.store(self._conn, token.pipeline, token.txid, encoded)

    def finish(self) -> dict[str, Written]:
        """Send what is waiting, and commit it if the try is still the current one; what was written for each sink."""
        for sink in self._sinks:
            self._flush(sink)
            if self._keeps_chunks(sink):
                going = self._going[sink.name]
                going.done = replace(going.done, chunks=ChunkSum.total(going.chunks))
        for going in self._going.values():
            if going.files:
                going.done = replace(going.done, manifest=going.files[0].pre_commit())
        written = [sink for sink in self._sinks if self._going[sink.name].done.writer]
        if written or self._has_kept:
            with self._told(), self._refusals(", ".join(sink.name for sink in self._sinks)):
                self._connect()
                assert self._conn is not None
                with _as_the_driver_says_it():
                    for sink in written:
                        going, positions = self._going[sink.name], None
                        if going.files:
                            self._register(sink, going.done.writer)
                            positions = going.files[1].finish()
                        spans = None if going.has_copied else going.spans.known
                        writers.note(self._conn, going.done.writer, going.done.rows, spans, positions)
                    be_quick(self._conn)
                    hold_try(self._conn, self._into.token)
                self._open.close()
        return {name: going.done for name, going in self._going.items()}

    def _keeps_chunks(self, sink: Sink) -> bool:
        return self._into.keeps_chunks and bool(sink.key_columns)

    def _flush(self, sink: Sink, measures: Sequence[str] | None = None, chunk: row_chunks.Chunk | None = None) -> None:
        going = self._going[sink.name]
        waiting, going.waiting = going.waiting, []
        going.waiting_rows = going.waiting_bytes = 0
        if not waiting:
            return
        if self._keeps_chunks(sink):
            combined, chunk = chunk_codec.split(sink, pa.concat_tables(waiting), measures, chunk)
        else:
            combined, chunk = chunk_codec.combined(sink, pa.concat_tables(waiting), measures), None
        combined = combined.combine_chunks()
        dropped = 0 if sink.updates_keys else sum(rows.num_rows for rows in waiting) - combined.num_rows
        # What they were made of is needed no more.
        del waiting
        check_not_null(sink, combined, f"{self._where}: ")
        with self._told(), self._refusals(sink.name):
            if sink.is_direct:
                done = going.done if going.done.writer else Written(writers.new_number())
                batches = combined.to_batches()
                self._stage(sink, done.writer, combined)
            else:
                self._connect()
                done = going.done if going.done.writer else Written(self._register(sink))
                batches = combined.to_batches(max_chunksize=SENT_ROWS)
                self._copy(sink, (self._with_added(sink, batch, done.writer) for batch in batches), combined.num_rows)
            if chunk:
                self._store_chunk(sink, done.writer, chunk)
            checksum = sum(batch_checksum(sink.written, batch) for batch in batches)
            totals = done.rows + combined.num_rows, (done.checksum + checksum) % MODULUS
            going.done = Written(done.writer, *totals, duplicates=done.duplicates + dropped)

    def _store_chunk(self, sink: Sink, writer: int, chunk: row_chunks.Chunk) -> None:
        assert self._conn is not None, "the caller has connected"
        stored, into = self._going[sink.name].chunks, self._into
        stored.append(row_chunks.store(self._conn, into.token, into.ranges, sink.name, writer, len(stored), chunk))

    def _stage(self, sink: Sink, writer: int, rows: pa.Table) -> None:
        """Add rows to a direct sink's files. The writer is registered only once they are complete."""
        going, token = self._going[sink.name], self._into.token
        if going.files is None:
            files = self._into.stagings[sink.name].begin(Attempt(token.txid, token.epoch, writer))
            going.files = self._open.enter_context(closing(files)), PositionLog()
        files, positions = going.files
        positions.add(rows)
        for batch in rows.to_batches():
            files.write(self._with_added(sink, batch, writer))
            if encoded := files.take_chunks():
                self._connect()
                assert self._conn is not None
                chunks.store(self._conn, token, sink.name, encoded)

    def _register(self, sink: Sink, number: int | None = None) -> int:
        assert self._conn is not None, "rows are on their way"
        relation = self._into.relations[sink.name]
        with _as_the_driver_says_it():
            return writers.register(self._conn, self._into.token, self._tag, sink.name, relation, number)

    def _copy(self, sink: Sink, batches: Iterable[pa.RecordBatch], rows: int) -> None:
        """Send batches, of so many rows together, in one COPY; at least one."""
        assert self._conn is not None, "rows are on their way"
        if (stored := copy_rows(self._conn, self._into.relations[sink.name], sink, batches)) != rows:
            raise WritingFailed(
                f"{self._where}: sink {sink.name!r}: PostgreSQL stored {stored:,} of "
                f"{counted(rows, 'row')}. Remove the trigger that discards rows from the table."
            )

    def _connect(self) -> None:
        """Begin the one database transaction, when there are rows."""
        if self._conn is None:
            ledger = _ledger(self._into.ledger_url, get_ident())
            self._open.enter_context(closing_after(ledger, LINGER_SECONDS if self._lingers else 0))
            self._conn = self._open.enter_context(ledger.begin())
            # A transform may take its time between two batches.
            be_patient(self._conn)

    def _refusals(self, sink: str) -> AbstractContextManager[None]:
        return refusals_told(self._where, sink, private=self._into.private)

    @property
    def _where(self) -> str:
        token = self._into.token
        return f"{token.pipeline}: {token}, attempt {token.try_number}"

    def _with_added(self, sink: Sink, batch: pa.RecordBatch, writer: int) -> pa.RecordBatch:
        """The batch with the columns in front that the writer adds."""
        token = self._into.token
        given = {
            TXID.name: token.txid,
            WRITER.name: writer,
            SOURCE.name: self._into.source,
            PIPELINE.name: token.pipeline,
        }
        added = {c.name: repeated(given[c.name], arrow_type(c.type), batch.num_rows) for c in sink.added}
        return pa.record_batch([*added.values(), *batch.columns], [*added, *batch.schema.names])

    @contextmanager
    def _told(self) -> Iterator[None]:
        """A connection that was not made or is lost; nothing of the task stays in any case."""
        try:
            yield
        except LedgerUnreachable as error:
            raise type(error)(f"{self._where}: {clause(error)}. The slice can be retried.") from error
        except (psycopg.OperationalError, psycopg.InterfaceError, psycopg.InternalError) as error:
            raise LedgerUnreachable(
                f"{self._where}: the ledger did not respond while rows were written: "
                f"{clause(postgres_said(error, private=self._into.private))}. The slice can be retried."
            ) from error


def copy_rows(conn: Connection, relation: Relation, sink: Sink, batches: Iterable[pa.RecordBatch]) -> int:
    """Send at least one batch in one COPY, and return the number of stored rows. Raises psycopg's errors."""
    wired = (wire_batch(batch, sink.written) for batch in batches)
    first = next(wired)
    columns = sql.SQL(", ").join(map(sql.Identifier, first.schema.names))
    statement = sql.SQL("copy {} ({}) from stdin (format binary)").format(sql.Identifier(*relation), columns)
    with driver_of(conn).cursor() as cursor:
        with cursor.copy(statement) as copy:
            copy.write(COPY_BEGINS)
            for batch in chain([first], wired):
                copy.write(encode_batch(batch, sink.written))
            copy.write(COPY_ENDS)
        return cursor.rowcount


@lru_cache(maxsize=16)
def _ledger(url: str, thread: int) -> Ledger:
    """Return a Ledger that a thread's later tasks reuse with its compiled statements.

    Each writer closes its pool, which would leak the connection of a concurrent writer if threads shared it.
    """
    return Ledger(url, name="ratchet stage")


@contextmanager
def _as_the_driver_says_it() -> Iterator[None]:
    """An error of a statement as psycopg's own, like those of COPY; of a connection that is lost it stays SQLAlchemy's,
    by which its database transaction is ended.
    """
    try:
        yield
    except DBAPIError as error:
        if error.connection_invalidated or error.orig is None:
            raise
        raise error.orig from error


@contextmanager
def refusals_told(where: str, sink: str, *, private: bool = False) -> Iterator[None]:
    """What PostgreSQL says no to while it answers, by what is to be done about it."""
    try:
        yield
    except (psycopg.IntegrityError, psycopg.DataError, psycopg.errors.ProgramLimitExceeded, OverflowError) as error:
        # A row that is too big is a limit of the program to PostgreSQL, and to psycopg something that passes.
        why = postgres_said(error, private=private)
        raise TransformError(f"{where}: sink {sink!r}: PostgreSQL cannot hold a value: {why}") from error
    except psycopg.errors.UndefinedTable as error:
        raise Fenced(
            f"{where}: the table no longer exists, so this attempt is obsolete. Nothing was written."
        ) from error
    except (psycopg.OperationalError, psycopg.InternalError) as error:
        if error.sqlstate is None or isinstance(error, _ENDED):
            raise
        # A full disk, a limit of time or memory: that may pass, and may as well be this transaction's own doing.
        raise WritingFailed(
            f"{where}: sink {sink!r}: PostgreSQL could not store the rows: "
            f"{clause(postgres_said(error, private=private))}. The slice can be retried."
        ) from error


def check_not_null(sink: Sink, combined: pa.Table, where: str = "") -> None:
    """TransformError where a column of the sink that is declared `not null` has a null; `where` begins it.

    A table may let it be null: one that did so before the column was declared goes on with its older rows.
    """
    for column in sink.written:
        if not column.nullable and combined.column(column.name).null_count:
            raise TransformError(
                f"{where}sink {sink.name!r}: column {column.name} is declared not null but contains a null. Reject "
                "those records in the transform, or declare the column without not null."
            )


def check_own(sink: Sink, rows: pa.Table, ranges: Sequence[OffsetRange]) -> None:
    """TransformError, with the first foreign row's position, unless all rows are of records of the slice.

    Rows are combined after this, and then nothing would show it any more.
    """
    partition, offset = rows.column("_partition"), rows.column("_offset")
    foreign = outside_ranges(partition, offset, ranges)
    if not foreign.any():
        return
    at = int(foreign.argmax())
    of_partition, of_offset = partition[at].as_py(), offset[at].as_py()
    known = of_partition is not None and of_offset is not None
    place = f"partition {of_partition}, offset {of_offset}" if known else "a row without a position"
    raise TransformError(
        f"{sink.name}: {place} does not belong to this slice. The transform must return _partition and _offset "
        "unchanged."
    )
