"""Decides which of a request's replays follow a claimed one, and has them computed."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from itertools import takewhile

from sqlalchemy import Connection

from ratchet.features.attempts import attempt_hooks
from ratchet.features.corrections.batches import selection
from ratchet.features.corrections.batches.results import Computed, Output
from ratchet.features.corrections.batches.selection import Follower
from ratchet.features.fields.hooks import FieldSamples
from ratchet.ledger.connection import Ledger
from ratchet.ledger.requests import Request
from ratchet.ledger.transactions import read_line, read_transaction
from ratchet.ledger.work import Claim, SliceToken, SliceWork
from ratchet.planning.begin_result import Begun
from ratchet.runs.attribution import shared_txids
from ratchet.runs.lookahead import is_small_replay
from ratchet.sinks.lookup import sinks_of
from ratchet.spec.pipeline import Pipeline

Outputs = Mapping[SliceToken, Output]
Compute = Callable[[Begun, Sequence[SliceWork]], Callable[[], Outputs]]
"""Starts one job for the followers of a lead, and returns a function that waits for those that succeed."""


class Batches:
    """The batches of one task. Without `compute`, no replay has followers."""

    def __init__(self, ledger: Ledger, spec: Pipeline, request: Request, compute: Compute | None):
        self._ledger, self._spec, self._request = ledger, spec, request
        self._compute = compute if selection.is_possible(spec) else None
        self._wanted: set[int] | None = None
        self._started: dict[Claim, tuple[Sequence[Follower], Callable[[], Outputs]]] = {}
        self._limit, self._pause, self._next_pause = selection.MAX_TRANSACTIONS, 0, 1

    def start(self, begun: Begun) -> bool:
        """Start the followers of a claim, unless that was done, and return whether it has any."""
        if begun.claim not in self._started:
            followers = self._choose(begun)
            works = [each.work for each in followers]
            self._started[begun.claim] = followers, self._compute(begun, works) if self._compute and works else dict
        return bool(self._started[begun.claim][0])

    def finish(self, begun: Begun) -> Computed:
        """Return the followers up to the first that has failed."""
        followers, wait = self._started[begun.claim]
        outputs = wait()
        done = takewhile(lambda each: each.work.token in outputs, followers)
        return [(each, self._reported(each.work, outputs[each.work.token])) for each in done]

    def end(self, claim: Claim, committed: int) -> None:
        """Adapt to the number of followers that were committed. Some pipelines' batches fail again and again."""
        if not (planned := len(self._started.pop(claim)[0])):
            return
        self._limit = min(2 * (self._limit if committed == planned else committed + 1), selection.MAX_TRANSACTIONS)
        if committed:
            self._next_pause = 1
        else:
            self._pause, self._next_pause = self._next_pause, 4 * self._next_pause

    def _reported(self, work: SliceWork, output: Output) -> Output:
        """Log the schema drift, as an attempt would."""
        return replace(output, vote=FieldSamples(self._spec).run(self._ledger, work, lambda: output.vote))

    def _choose(self, begun: Begun) -> Sequence[Follower]:
        if not (self._compute and is_small_replay(begun)):
            return ()
        if self._pause:
            self._pause -= 1
            return ()
        spec, claim = self._spec, begun.claim
        with self._ledger.snapshot() as conn:
            state, wanted = read_line(conn, spec.name), self._wanted_txids(conn)
            if state is None or claim.txid not in wanted:
                return ()
            lead = read_transaction(conn, spec.name, claim.txid, claim.revision)
            followers = selection.followers_of(conn, spec, state, lead, wanted, attempt_hooks(spec))
        # One follower would need a job of its own anyway.
        return followers[: self._limit] if len(followers) > 1 else ()

    def _wanted_txids(self, conn: Connection) -> set[int]:
        """A keyed sink has only a batch's net change, which could not be divided among the notes of several runs."""
        if self._wanted is None:
            self._wanted = set(self._request.txids)
            if any(sink.key_columns for sink in sinks_of(self._spec)):
                self._wanted -= shared_txids(conn, self._spec, self._request.txids, self._request)
        return self._wanted
