"""Publishes the batches that Spark's workers have staged, in one Kafka transaction with the commit marker."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from dataclasses import replace
from itertools import pairwise
from typing import ClassVar

import msgspec
import psycopg
from crc32c import crc32c
from sqlalchemy import Connection

from ratchet.destinations import send_lock
from ratchet.destinations.direct import Publisher, Staged
from ratchet.destinations.kafka.batches import Batch, records_in
from ratchet.destinations.kafka.client import KafkaTopicClient
from ratchet.destinations.kafka.marks import StoredMark
from ratchet.destinations.kafka.producer import BATCH_BYTES, ProducerFenced
from ratchet.destinations.kafka.staging import Manifest, TopicStaging, digest_of
from ratchet.destinations.port import Mark
from ratchet.errors import DestinationRefused, LedgerUnreachable, StagedFilesUnusable
from ratchet.ledger import chunks, steps
from ratchet.ledger.chunks import Entry
from ratchet.ledger.connection import driver_of
from ratchet.ledger.work import counted
from ratchet.sinks.staging import Staging
from ratchet.spec.quoting import command_for


class KafkaTopicPublisher(KafkaTopicClient, Publisher):
    """The client of a direct sink's topic.

    Committed rows cannot be written again, so they are published even if the topic has changed. They avoid added
    partitions, which keeps each key's order, and batches that no longer fit are rebuilt.
    """

    MAX_AGE: ClassVar = None

    def look(self) -> Mark | None:
        mark = super().look()
        self._refuse_changed_topic()
        return mark

    def staging(self) -> Staging:
        with self._translating_errors():
            _, partitions = self._topic()
            batch_bytes = min(self._marks.size_limit(self._config.name).batch_bytes, BATCH_BYTES)
        return TopicStaging(self._owner, self._config.keyed(self._owner.fields), partitions, batch_bytes)

    def check(self, staged: Staged) -> None:
        assert staged.ledger is not None, "the protocol passes its ledger"
        manifests, topic = _manifests(staged), self._config.name
        with staged.ledger.snapshot() as conn:
            self._entries(conn, staged, manifests)
            is_behind = bool(steps.unpublished(conn, self._owner.pipeline, self._config.address))
        with self._translating_errors():
            # The commit task publishes earlier commits first, and then repeats this check.
            if not is_behind:
                self._refuse_changed_topic()
            limit = self._marks.size_limit(topic)
            if max((each.required_limit for each in manifests.values()), default=0) > limit.batch_bytes:
                raise self._unusable(staged, f"have a record that exceeds the topic's current {limit.settings}")
            if any(each.has_null_keys for each in manifests.values()) and self._marks.is_compacted(topic):
                self._check_key()
                raise self._unusable(staged, "have a record without a key, and the topic is now compacted")

    def publish(self, at: Mark, to: Mark, staged: Staged) -> bool:
        assert staged.ledger is not None, "the protocol passes its ledger"
        if staged.replaces:
            raise DestinationRefused(f"{self._where}: sent records cannot be replaced; {self._attach_advice}.")
        manifests = _manifests(staged)
        with staged.ledger.snapshot() as conn, self._sending():
            send_lock.acquire(driver_of(conn), self._owner.pipeline, self._config.address)
            producer, stored = self._take_over()
            if stored is None or stored.mark != at:
                return False
            topic_id, partitions = self._topic()
            if topic_id == stored.topic_id:
                partitions = stored.partitions
            moved = replace(stored, step=to.step, token=to.token, txid=staged.txid)
            try:
                with self._transaction(producer, moved, send_lock.heartbeat(driver_of(conn))):
                    for entry in self._entries(conn, staged, manifests):
                        batches, manifest = self._batches(conn, staged, entry), manifests[entry.writer]
                        largest = max(manifest.batch_bytes, manifest.required_limit)
                        if manifest.partitions == partitions and largest <= producer.max_bytes:
                            producer.send_batches(batches)
                        else:
                            producer.send(records_in(batches), partitions)
                    producer.flush()
                    if self._topic()[0] != topic_id:
                        raise DestinationRefused(
                            f"{self._where}: the topic was recreated during the delivery. Try again."
                        )
            except ProducerFenced:
                return False
        return True

    def _check_topic_unchanged(self, stored: StoredMark) -> None:
        """Accept a changed topic while publishing. `check` stops the next commit instead."""

    def _refuse_changed_topic(self) -> None:
        """Raise DestinationRefused if the topic differs from that of the marker that was just read."""
        if self._last_read is None:
            return
        with self._translating_errors():
            stored, (topic_id, partitions) = self._last_read, self._topic()
        if topic_id != stored.topic_id:
            problem = "was deleted and recreated, so its earlier records are lost"
        elif partitions != stored.partitions:
            problem = (
                f"has {counted(partitions, 'partition')} instead of {stored.partitions}, so keys would move between "
                "them"
            )
        else:
            return
        raise DestinationRefused(
            f"{self._where}: the topic {problem}. Wait until `ratchet status` shows no undelivered commits and "
            "consumers have caught up, then run "
            f"`{command_for('attach', self._owner.pipeline, self._config.address, '--from-here')}`."
        )

    def _entries(self, conn: Connection, staged: Staged, manifests: Mapping[int, Manifest]) -> list[Entry]:
        """List the voted chunks in source order. Raises StagedFilesUnusable if they do not match the votes."""
        entries, by_writer = chunks.entries(conn, self._owner.pipeline, list(manifests)), defaultdict(list)
        for entry in entries:
            by_writer[entry.writer].append(entry)
        is_intact = all(digest_of(by_writer[writer]) == each.digest for writer, each in manifests.items())
        if not is_intact or sum(entry.rows for entry in entries) != staged.rows:
            raise self._unusable(staged, "were deleted or changed in ratchet.chunks")
        if any(a.partition == b.partition and a.last_offset > b.first_offset for a, b in pairwise(entries)):
            raise self._unusable(staged, "are out of source order; the transform must not change _partition or _offset")
        return entries

    def _batches(self, conn: Connection, staged: Staged, entry: Entry) -> list[Batch]:
        try:
            data = chunks.read(conn, self._owner.pipeline, entry)
        except (psycopg.OperationalError, psycopg.InterfaceError, psycopg.InternalError) as error:
            raise LedgerUnreachable(f"the ledger did not respond while batches were being read: {error}") from error
        if crc32c(data) != entry.checksum:
            raise self._unusable(staged, "were changed in ratchet.chunks")
        return msgspec.msgpack.decode(data, type=list[Batch])

    def _unusable(self, staged: Staged, problem: str) -> StagedFilesUnusable:
        return StagedFilesUnusable(f"{self._where}: the staged batches of transaction {staged.txid} {problem}")


def _manifests(staged: Staged) -> dict[int, Manifest]:
    manifests = (msgspec.json.decode(text, type=Manifest) for text in staged.manifests)
    return {manifest.writer: manifest for manifest in manifests}
