"""Writes rows and the commit marker to Kafka in one transaction."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import replace
from time import monotonic

import psycopg
from psycopg import sql

from ratchet.destinations.content import Change, Content, Puts
from ratchet.destinations.kafka.avro_schema import record_of, schema_of, unfit_for_avro
from ratchet.destinations.kafka.config import KafkaTopicConfig
from ratchet.destinations.kafka.marks import Kept, Marks, key_of
from ratchet.destinations.kafka.producer import ProducerFenced, TransactionalProducer
from ratchet.destinations.kafka.serializers import JsonValues, RecordValues
from ratchet.destinations.port import Mark, Outside, Owner, Undecided, no_answer
from ratchet.destinations.sql_encoding import of_keys, of_rows
from ratchet.errors import (
    BrokerUnreachable,
    DestinationRefused,
    DestinationUnreachable,
    IncompleteRead,
    LedgerUnreachable,
    NotGranted,
    RegistryUnreachable,
    SettingsError,
    UnknownTopic,
)
from ratchet.formats.registry.client import Registry
from ratchet.spec.columns import Column
from ratchet.spec.subscription import MARKS

_SILENT_SECONDS = 120
"""The idle timeout of the sender's ledger session. It exceeds the Kafka timeouts."""
_AS_TEXT = "set local extra_float_digits = 1; set local timezone = 'UTC'"
"""The precision of floats depends on session settings."""
_LOOK_EVERY = 5_000
"""The number of rows between checks for failed deliveries."""


class TopicOutside(Outside):
    """A topic, open for one pipeline.

    The marker is the last record of each Kafka transaction. A sender first creates a producer with the shared
    transactional id, which resolves open transactions and fences earlier producers. Only then is the marker it reads
    known to be the latest.
    """

    def __init__(
        self,
        declared: KafkaTopicConfig,
        owner: Owner,
        properties: dict[str, str],
        marks: Marks,
        registry: Registry | None,
    ):
        """`registry` is None unless the format is Avro."""
        self._declared, self._owner, self._properties, self._marks = declared, owner, properties, marks
        self._registry = registry
        self._key = key_of(owner.pipeline, declared.name)
        self._where = marks.where
        self._producer: TransactionalProducer | None = None
        self._kept: Kept | None = None
        """The marker last read or sent by this producer. It stays current until the producer is fenced."""

    def mark(self) -> Mark | None:
        with self._told():
            try:
                kept = self._mine(self._marks.read(self._key))
            except Undecided:
                # A dead sender left the transaction open, unless it belongs to another pipeline.
                self._become_the_one()
                kept = self._kept
        return None if kept is None else kept.mark

    def look(self) -> Mark | None:
        with self._told():
            kept = self._read()
            if kept is None:
                self._topic()
                self._check_key()
        return None if kept is None else kept.mark

    def start(self, mark: Mark) -> None:
        with self._told():
            self._marks.make()
            if self._has_mark():
                return
            topic_id, partitions = self._topic()
            self._check_key()
            # Report a schema that the registry rejects now, before there are rows.
            self._values(self._owner.fields)
            producer = self._become_the_one()
            if self._kept is not None:
                return
            sink, address = self._owner.sink, self._declared.address
            of = topic_id, partitions, self._declared.format
            first = Kept(mark.step, mark.token, None, mark.step, sink, address, *of)
            try:
                producer.begin()
                producer.put(MARKS, first.written(), self._key)
                producer.commit()
            except ProducerFenced as error:
                raise DestinationUnreachable(f"{self._where}: another process starts it just now; try again") from error
            self._kept = first

    def apply(self, at: Mark, to: Mark, change: Change | Puts) -> bool:
        has_waited = self._take_turn(change)
        with self._told():
            if has_waited and not self._may_be_at(at):
                # Another sender has advanced and may be sending the next step. Do not fence it needlessly.
                return False
            producer = self._producer
            if producer is None or self._kept is None or self._kept.mark != at:
                producer = self._become_the_one()
            kept = self._kept
            if kept is None or kept.mark != at:
                return False
            if isinstance(change, Change) and change.replaces:
                self._see_that_none_are_there(change, kept, to)
            values = None
            if isinstance(change, Puts) or change.rows:
                # Register the schema before opening a transaction that blocks readers.
                values = self._values(change.fields, keyed=isinstance(change, Puts))
            try:
                producer.begin(_heartbeat(change))
                if values is not None:
                    self._send(producer, values, change, to)
                producer.flush()
                change.end_trial()
                # Do not commit to a topic that has been recreated in the meantime.
                self._see_that_it_is(kept)
                self._kept = replace(kept, step=to.step, token=to.token, txid=change.until)
                producer.put(MARKS, self._kept.written(), self._key)
                producer.commit()
            except ProducerFenced:
                self.let_go()
                return False
            except DestinationUnreachable:
                # A commit whose answer is lost must not be followed by an abort.
                self.let_go()
                raise
            except BaseException:
                # An open transaction would block readers until it times out.
                producer.abort()
                self.let_go()
                raise
        return True

    def restart(self, at: Mark | None, to: Mark, content: Content | None) -> bool:
        """Adopt the topic as it is now. A full reload requires a keyed sink and an empty topic."""
        if content is not None and not content.key:
            raise DestinationRefused(
                f"{self._where}: what a topic has cannot be taken back, so it is not made anew; attach it --from-here, "
                "or name another topic"
            )
        if content is not None:
            self._take_turn(content)
        with self._told():
            self._marks.make()
            topic_id, partitions = self._topic()
            self._check_key()
            producer = self._producer_of_its_own()
            try:
                kept = self._mine(self._marks.read(self._key))
                if (None if kept is None else kept.mark) != at:
                    self.let_go()
                    return False
                sink, address = self._owner.sink, self._declared.address
                until = None if content is None else content.until
                of = topic_id, partitions, self._declared.format
                first = Kept(to.step, to.token, until, to.step, sink, address, *of)
                if content is not None and kept == first:
                    # An earlier attempt committed, but its response was lost.
                    return True
                if content is not None and self._marks.has_records(self._declared.name):
                    raise DestinationRefused(
                        f"{self._where}: the topic has records, among which keys may be that have no row any more; "
                        "nothing was sent; make the topic anew, or name another one, or attach it --from-here"
                    )
                producer.begin(None if content is None else _heartbeat(content))
                if content is not None:
                    self._send(producer, self._values(content.fields, keyed=True), content, to)
                    producer.flush()
                    self._see_that_it_is(first)
                producer.put(MARKS, first.written(), self._key)
                producer.commit()
            except (ProducerFenced, Undecided) as error:
                self.let_go()
                raise DestinationUnreachable(f"{self._where}: another process sends just now; try again") from error
            except DestinationUnreachable:
                self.let_go()
                raise
            except BaseException:
                producer.abort()
                self.let_go()
                raise
            self._kept = first
        return True

    def let_go(self) -> None:
        """Close the producer and forget the cached marker."""
        producer, self._producer, self._kept = self._producer, None, None
        if producer is not None:
            producer.close()

    def _values(self, fields: Sequence[Column], *, keyed: bool = False) -> RecordValues:
        """Return the serializer for these columns, registering the schema for Avro."""
        if self._registry is None:
            return JsonValues(fields, keyed=keyed)
        # Imported lazily, since most topics do not use Avro.
        from ratchet.destinations.kafka.avro import AvroValues

        unfit = unfit_for_avro(fields)
        if unfit:
            raise DestinationRefused(f"{self._where}: {unfit}; nothing was sent; {self._without}")
        schema = schema_of(self._declared.record or record_of(self._declared.name), fields)
        try:
            number = self._registry.register(f"{self._declared.name}-value", schema)
        except RegistryUnreachable as error:
            raise no_answer(self._where, str(error)) from error
        except (SettingsError, NotGranted) as error:
            raise DestinationRefused(
                f"{self._where}: {error}; nothing was sent; the schema of these rows is {schema}; register it there, "
                f"or change what the subject takes; {self._without}"
            ) from error
        return AvroValues(fields, schema, number)

    def _send(self, producer: TransactionalProducer, values: RecordValues, content: Content, to: Mark) -> None:
        """Send each row, or a tombstone for a deleted key."""
        if isinstance(content, Change):
            asked = of_rows(self._keyed(content), self._owner.pipeline, content.txid)
        else:
            asked = of_keys(content.key, self._owner.pipeline, to.step)
        content.conn.execute(_AS_TEXT)
        topic, send = self._declared.name, producer.send
        needs_key = not content.key and self._marks.is_compacted(topic)
        with closing(content.selected([*values.asked, *asked])) as rows:
            for number, (value, key, said) in enumerate(values.records(rows, self._refused), 1):
                if needs_key and key is None:
                    raise self._refused(said, "its key is null, which a topic with cleanup.policy=compact rejects")
                send(topic, value, key, said)
                if number % _LOOK_EVERY == 0:
                    producer.look()

    def _check_key(self) -> None:
        """Refuse a compacted topic if no record can have a key. A nullable key works while no row holds a null."""
        if self._declared.key is None and not self._owner.key and self._marks.is_compacted(self._declared.name):
            raise DestinationRefused(
                f"{self._where}: the topic is compacted and rejects records without a key. "
                "Set key= in KafkaTopic, or use a topic with cleanup.policy=delete."
            )

    def _refused(self, said: str, why: str) -> DestinationRefused:
        return DestinationRefused(
            f"{self._where}: the record of {said}: {why}; nothing was sent; {self._without}, and have the transform "
            "keep such rows out"
        )

    @property
    def _without(self) -> str:
        command = f"ratchet detach {self._owner.pipeline} {self._declared.address} --reason …"
        return f"`{command}` lets the line go on without it"

    def _keyed(self, change: Change) -> Column | None:
        keyed = self._declared.keyed(change.fields)
        if keyed is None and self._declared.key is not None:
            raise DestinationRefused(
                f"{self._where}: the rows of transaction {change.txid} have no column {self._declared.key}, which is "
                "to be their key; nothing was sent; deploy the spec with which they were written"
            )
        return keyed

    def _take_turn(self, content: Content) -> bool:
        """Wait until no other process is sending, and return whether there was a wait.

        Two senders could otherwise fence each other forever. Only progress depends on this lock, not correctness. A
        suspended process loses it and is fenced.
        """
        named = [f"ratchet destination {self._owner.pipeline} {self._declared.address}"]
        limited = sql.SQL("set local idle_in_transaction_session_timeout = {}").format(f"{_SILENT_SECONDS}s")
        try:
            content.conn.execute(limited)
            got = content.conn.execute("select pg_try_advisory_xact_lock(hashtextextended(%s, 0))", named).fetchone()
            if got is not None and got[0]:
                return False
            content.conn.execute("select pg_advisory_xact_lock(hashtextextended(%s, 0))", named)
            return True
        except psycopg.Error as error:
            raise LedgerUnreachable(f"the ledger did not answer while a turn was waited for: {error}") from error

    def _may_be_at(self, at: Mark) -> bool:
        try:
            kept = self._read()
        except Undecided:
            return True
        return kept is not None and kept.mark == at

    def _become_the_one(self) -> TransactionalProducer:
        """Fence all earlier producers, then read the marker."""
        self._topic()
        producer = self._producer_of_its_own()
        try:
            self._kept = self._read()
        except Undecided as error:
            raise DestinationUnreachable(
                f"{self._where}: a transaction of another pipeline holds the end of {MARKS}; it is decided by that "
                "pipeline, or after 15 minutes by Kafka; what is committed waits for it"
            ) from error
        return producer

    def _producer_of_its_own(self) -> TransactionalProducer:
        self.let_go()
        topic = self._declared.name
        longest, by = self._marks.longest_record(topic), f"ratchet-{self._owner.pipeline}-{topic}"
        try:
            self._producer = TransactionalProducer(self._properties, by, self._where, topic, longest)
        except ProducerFenced as error:
            raise DestinationUnreachable(f"{self._where}: another process begins to send; try again") from error
        return self._producer

    def _has_mark(self) -> bool:
        try:
            return self._read() is not None
        except Undecided:
            return False

    def _read(self) -> Kept | None:
        kept = self._mine(self._marks.read(self._key))
        if kept is not None:
            self._see_that_it_is(kept)
        return kept

    def _mine(self, kept: Kept | None) -> Kept | None:
        """Return the marker. Raises DestinationRefused if it belongs to another destination."""
        if kept is not None and (kept.sink, kept.destination) != (self._owner.sink, self._declared.address):
            raise DestinationRefused(
                f"{self._where}: the topic gets rows of {kept.sink} already, by {kept.destination}; a pipeline sends "
                "the rows of one sink to a topic; name another topic"
            )
        return kept

    def _see_that_it_is(self, kept: Kept) -> None:
        """Raise DestinationRefused if the topic's format, id or partition count has changed since the start."""
        topic_id, partitions = self._topic()
        if kept.format != self._declared.format:
            raise DestinationRefused(
                f"{self._where}: the topic gets {kept.format}, and is to get {self._declared.format}: readers would "
                "find both; nothing was sent since; declare another topic; to go on with this one all the same, "
                f"{self._anew}"
            )
        if topic_id != kept.topic_id:
            raise DestinationRefused(
                f"{self._where}: the topic was deleted and made anew: its id is {topic_id}, and was {kept.topic_id}; "
                f"what was sent is gone, and nothing was sent since; to go on with the new one, {self._anew}"
            )
        if partitions != kept.partitions:
            raise DestinationRefused(
                f"{self._where}: the topic has {partitions} partitions, and had {kept.partitions}: rows of one key "
                f"would come to lie in two, without an order; nothing was sent since; to go on all the same, "
                f"{self._anew}; or declare a new topic"
            )

    @property
    def _anew(self) -> str:
        of = f"{self._owner.pipeline} {self._declared.address}"
        return f"`ratchet attach {of} --from-here --reason …`, which leaves out what it lacks"

    def _topic(self) -> tuple[str, int]:
        """(id, number of partitions)."""
        try:
            topic_id, partitions = self._marks.topic_id(self._declared.name)
        except UnknownTopic:
            raise DestinationRefused(
                f"{self._where}: there is no such topic at {self._marks.servers}; create it, with as many partitions "
                "as it shall have for good: with others, rows of one key would lie in two"
            ) from None
        return topic_id, len(partitions)

    def _see_that_none_are_there(self, change: Change, kept: Kept, to: Mark) -> None:
        """Refuse a change that would replace delivered rows. A previously void transaction has none."""
        sent = sql.SQL(
            "select exists (select from ratchet.steps where pipeline = {} and txid = {} and step > {} and step < {})"
        ).format(self._owner.pipeline, change.txid, kept.since, to.step)
        found = change.conn.execute(sent).fetchone()
        if found is None or found[0]:
            raise DestinationRefused(
                f"{self._where}: transaction {change.txid} is revised, and what a topic has cannot be taken back; "
                f"nothing was sent; `ratchet detach {self._owner.pipeline} {self._declared.address} --reason …` lets "
                "the line go on without it"
            )

    @contextmanager
    def _told(self) -> Iterator[None]:
        try:
            yield
        except (BrokerUnreachable, IncompleteRead) as error:
            raise no_answer(self._where, str(error)) from error
        except NotGranted as error:
            raise DestinationRefused(f"{self._where}: {error}; nothing was sent; it needs {self._rights}") from error

    @property
    def _rights(self) -> str:
        topic = self._declared.name
        return (
            f"WRITE and DESCRIBE_CONFIGS on topic {topic!r}, READ, WRITE and DESCRIBE_CONFIGS on topic {MARKS!r} (and "
            f"CREATE, while it is not there), and WRITE on transactional id 'ratchet-{self._owner.pipeline}-{topic}'"
        )


def _heartbeat(content: Content) -> Callable[[], None]:
    """Return a function that keeps the ledger session from timing out while Kafka accepts rows slowly."""
    last = monotonic()

    def beat() -> None:
        nonlocal last
        if monotonic() - last >= _SILENT_SECONDS / 10:
            last = monotonic()
            # The next use of a lost session reports it.
            with suppress(psycopg.Error):
                content.conn.execute("select 1")

    return beat
