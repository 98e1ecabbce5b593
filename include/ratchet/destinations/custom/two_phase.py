"""Runs a user's `TwoPhase` class: its first phase in Spark tasks, and its second after the decision."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from hashlib import sha256
from typing import Any, ClassVar

import pyarrow as pa

from ratchet.destinations.content import Change, Content, Puts
from ratchet.destinations.custom.config import UserClassConfig
from ratchet.destinations.custom.instance import MOVE_RESULTS, Instance
from ratchet.destinations.direct import Epochs, Publisher, Staged
from ratchet.destinations.port import Mark, Owner
from ratchet.destinations.typed_rows import TypedRows
from ratchet.errors import DestinationRefused, OtherCode, RatchetError, StagedFilesUnusable
from ratchet.sinks.staging import Attempt, Staging, StagingWriter
from ratchet.spec.code import hash_of

MAX_HANDLE_BYTES = 4096
"""The ledger stores a handle for each Spark task."""


class TwoPhasePublisher(Publisher):
    """The second phase. A vote's manifest is the JSON pair of an attempt's name and its handle."""

    MAX_AGE: ClassVar = None
    CHECKS_ON_PUBLISH: ClassVar = False

    def __init__(self, instance: Instance):
        self._instance = instance

    def mark(self) -> Mark | None:
        return self._instance.mark()

    def start(self, mark: Mark) -> None:
        if self.mark() is None:
            self._instance.move("commit", None, mark, [])

    def check_restart(self, at: Mark | None, to: Mark, content: Content | None) -> None:
        assert content is None, "attach refuses to rebuild a direct destination"
        self._instance.check_restart(at, to)

    def restart(self, at: Mark | None, to: Mark, content: Content | None) -> bool:
        self.check_restart(at, to, content)
        return self.mark() == at if at == to else self._instance.move("commit", at, to, [])

    def apply(self, at: Mark, to: Mark, change: Change | Puts) -> bool:
        raise AssertionError("the spec allows TwoPhase only as into=")

    def staging(self) -> Staging:
        config = self._instance.config
        return TwoPhaseStaging(config, self._instance.owner, self._instance.by, _code_hash(config))

    def check(self, staged: Staged) -> None:
        prepared = _handles(staged).keys()
        if prepared and (lost := sorted(prepared - set(map(str, self.pending())))):
            raise StagedFilesUnusable(
                f"{self._instance.where}: pending() does not list attempt {lost[0]}, which transaction {staged.txid} "
                "has prepared"
            )

    def publish(self, at: Mark, to: Mark, staged: Staged) -> bool:
        return self._instance.has_moved(self.call_commit(at, to, staged), at, to)

    def call_commit(self, at: Mark | None, to: Mark, staged: Staged) -> str:
        """Call `commit` or `replace`, and return which."""
        if staged.replaces and not self._instance.config.revisable:
            raise DestinationRefused(
                f"{self._instance.where}: transaction {staged.txid} was replayed, but the destination is no longer "
                "revisable; nothing was changed. Set revisable=True again."
            )
        method, txid = ("replace", (staged.txid,)) if staged.replaces else ("commit", ())
        self._instance.call(method, at, to, *txid, list(_handles(staged).values()), returns=MOVE_RESULTS)
        return method

    def sweep(self, finished: Callable[[Epochs], Epochs]) -> int:
        epochs = {(attempt.txid, attempt.epoch) for attempt in self.pending()}
        obsolete = finished(epochs) if epochs else ()
        # The first list may name attempts that another process has committed since.
        current = self.pending() if obsolete else {}
        handles = [handle for attempt, handle in current.items() if (attempt.txid, attempt.epoch) in obsolete]
        failure: RatchetError | None = None
        for handle in handles:
            try:
                self._instance.call("abort", handle)
            except RatchetError as error:
                failure = failure or error
        if failure:
            raise failure
        return len(handles)

    def pending(self) -> Mapping[Attempt, Any]:
        """Return the handle of each attempt of this destination that is neither committed nor aborted."""
        pending = self._instance.call("pending", returns=(dict,))
        if not all(isinstance(name, str) for name in pending):
            raise self._instance.wrong("pending", "returned a key that is not a string; use str(attempt)")
        scope = scope_of(self._instance)
        return {attempt: handle for name, handle in pending.items() if (attempt := Attempt.parse(name, scope))}


@dataclass(frozen=True, repr=False)
class TwoPhaseStaging(Staging):
    """The first phase. The repr omits the fields, which include credentials."""

    config: UserClassConfig
    owner: Owner
    by: str
    code_hash: str

    def begin(self, attempt: Attempt) -> StagingWriter:
        if _code_hash(self.config) != self.code_hash:
            raise OtherCode(
                f"{self.owner}: a Spark worker has another version of {self.config.name} than the driver. Install the "
                "same version on every machine in the cluster."
            )
        instance = Instance(self.config, self.owner, self.by)
        attempt = replace(attempt, scope=scope_of(instance))
        try:
            instance.call("begin", attempt, may_refuse=True)
        except BaseException:
            instance.close()
            raise
        return _Writer(instance, attempt)


class _Writer(StagingWriter):
    def __init__(self, instance: Instance, attempt: Attempt):
        self._instance, self._attempt = instance, attempt
        self._typed = TypedRows(instance.owner.columns, instance.where)

    def write(self, rows: pa.RecordBatch) -> None:
        self._instance.call("write", self._typed(rows), may_refuse=True)

    def pre_commit(self) -> str:
        return pre_commit(self._instance, self._attempt)

    def close(self) -> None:
        self._instance.close()


def pre_commit(instance: Instance, attempt: Attempt) -> str:
    """Call `pre_commit`, check its handle, and return the manifest for the vote."""
    handle = instance.call("pre_commit", returns=(dict, list, str, int), may_refuse=True)
    try:
        text = json.dumps(handle, allow_nan=False)
    except (TypeError, ValueError, RecursionError):
        text = None
    if text is None or json.loads(text) != handle:
        raise instance.wrong("pre_commit", "returned a handle that does not survive conversion to JSON")
    if len(text) > MAX_HANDLE_BYTES:
        problem = f"returned a handle of {len(text):,} bytes, but the limit is {MAX_HANDLE_BYTES:,}"
        raise instance.wrong("pre_commit", problem)
    return json.dumps([str(attempt), handle])


def _handles(staged: Staged) -> dict[str, Any]:
    return dict(map(json.loads, staged.manifests))


def scope_of(instance: Instance) -> str:
    """Return the suffix of a destination's attempts. `pending` may also list those of other pipelines and targets."""
    return sha256(json.dumps([instance.owner.pipeline, instance.config.address]).encode()).hexdigest()[:12]


def _code_hash(config: UserClassConfig) -> str:
    return hash_of(config.name.partition(":")[0], "sinks")
