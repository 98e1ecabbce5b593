"""Routes for operator actions. Each is previewed as a dry run, then applied with a reason and a confirmation."""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from dataclasses import asdict, replace
from hashlib import sha256
from typing import Any

from fastapi import APIRouter, Request
from fastapi.responses import JSONResponse
from pydantic import BaseModel, ConfigDict, Field

from ratchet.airflow.connections import kafka_properties
from ratchet.errors import IllegalMove, SettingsError
from ratchet.ledger.connection import Ledger
from ratchet.operate import actions, destinations, pauses, release, replaced, replay
from ratchet.operate.outcome import Outcome, lines_of
from ratchet.operate.reason import reason_given
from ratchet.page.access import MAY_MOVE, OWN_SITE, User
from ratchet.page.queries import pipeline_cache
from ratchet.page.responses import document, json_response
from ratchet.page.summaries import ActionResult, summarize, summarize_replaced
from ratchet.source.kafka import Kafka
from ratchet.source.offsets import TopicOffsets
from ratchet.spec.pipeline import Pipeline
from ratchet.values.plain import plain

router = APIRouter(prefix="/api/pipelines/{dag_id}/moves", dependencies=[OWN_SITE, MAY_MOVE])


class Move(BaseModel):
    """An action request, by default a dry run. Applying it needs a `reason` and the dry run's `confirm`."""

    model_config = ConfigDict(extra="forbid")
    dry_run: bool = True
    reason: str | None = None
    confirm: str | None = None


class OfHalt(Move):
    """Selects a transaction, by default the halted one."""

    txid: int | None = Field(None, ge=1)


class OfPause(Move):
    """Selects the transaction to pause after, by default the last one started."""

    txid: int | None = Field(None, ge=1)


class OfTransaction(Move):
    """Selects one transaction."""

    txid: int = Field(ge=1)


class OfDestination(Move):
    """Selects a destination by its address."""

    destination: str


class OfRange(Move):
    """Selects the transactions `first` to `last`."""

    first: int = Field(ge=1)
    last: int = Field(ge=1)


class OfReplay(OfRange):
    """Selects a range of transactions, including voided ones if `voided` is set."""

    voided: bool = False


class OfRelease(Move):
    """Selects dead letters whose error contains `error`, in a range of transactions or in all."""

    first: int | None = Field(None, ge=1)
    last: int | None = Field(None, ge=1)
    error: str = ""


@router.post("/retry")
def retry(request: Request, dag_id: str, user: User, body: OfHalt) -> JSONResponse:
    """Clear a halt, or retry a failed revision."""

    previewed_txids: list[int] = []

    def act(ledger: Ledger, spec: Pipeline, reason: str, who: str, dry_run: bool) -> Outcome:
        # Retry the previewed transaction, even if the halt has moved since.
        result = actions.retry(
            ledger, spec, previewed_txids[0] if previewed_txids else body.txid, who, reason, dry_run=dry_run
        )
        previewed_txids.extend(change.txid for change in result.changes)
        return result

    return _perform(request, dag_id, user.get_name(), body, act)


@router.post("/abort")
def abort(request: Request, dag_id: str, user: User, body: OfTransaction) -> JSONResponse:
    """Discard a transaction's staged output. The next run retries it."""

    def act(ledger: Ledger, spec: Pipeline, reason: str, who: str, dry_run: bool) -> Outcome:
        return actions.abort(ledger, spec, body.txid, reason, who, dry_run=dry_run)

    return _perform(request, dag_id, user.get_name(), body, act)


@router.post("/void")
def void(request: Request, dag_id: str, user: User, body: OfTransaction) -> JSONResponse:
    """Skip a transaction and its records."""

    def act(ledger: Ledger, spec: Pipeline, reason: str, who: str, dry_run: bool) -> Outcome:
        return actions.void(ledger, spec, body.txid, reason, who, dry_run=dry_run)

    return _perform(request, dag_id, user.get_name(), body, act)


@router.post("/accept-loss")
def accept_loss(request: Request, dag_id: str, user: User, body: Move) -> JSONResponse:
    """Continue without records that Kafka has deleted, or with a recreated or truncated topic."""

    cache: dict[str, TopicOffsets] = {}

    def act(ledger: Ledger, spec: Pipeline, reason: str, who: str, dry_run: bool) -> Outcome:
        def offsets(*args: Any, **kwargs: Any) -> TopicOffsets:
            # Reuse the preview's offsets, because Kafka may have deleted more since.
            key = repr((args, kwargs))
            if key not in cache:
                with Kafka(kafka_properties(spec.kafka)) as brokers:
                    cache[key] = brokers.offsets(spec.source, *args, **kwargs)
            return cache[key]

        return actions.accept_loss(ledger, spec, offsets, reason, who, dry_run=dry_run)

    return _perform(request, dag_id, user.get_name(), body, act)


@router.post("/replay")
def ask_for_replay(request: Request, dag_id: str, user: User, body: OfReplay) -> JSONResponse:
    """Queue replays. The dry run also describes the results that they would replace.

    The API server does not run transforms, so it names the command that compares the rows.
    """

    def act(ledger: Ledger, spec: Pipeline, reason: str, who: str, dry_run: bool) -> replay.Asked:
        bounds = body.first, body.last
        return replay.ask(ledger, spec, *bounds, reason, who, voided=body.voided, dry_run=dry_run)

    def details(ledger: Ledger, spec: Pipeline, preview: ActionResult) -> tuple[list[str], list[str]]:
        assert isinstance(preview, replay.Asked), "it is what `act` returns"
        current = replaced.replaced(ledger, spec.name, (*preview.txids, *preview.before))
        arguments = current, spec, body.first, body.last
        return replaced.lines_of(*arguments, voided=body.voided), summarize_replaced(*arguments, voided=body.voided)

    return _perform(request, dag_id, user.get_name(), body, act, details)


@router.post("/cancel-replay")
def cancel_replay(request: Request, dag_id: str, user: User, body: OfRange) -> JSONResponse:
    """Cancel queued revisions that have not started."""

    def act(ledger: Ledger, spec: Pipeline, reason: str, who: str, dry_run: bool) -> replay.Asked:
        return replay.take_back(ledger, spec, body.first, body.last, reason, who, dry_run=dry_run)

    return _perform(request, dag_id, user.get_name(), body, act)


@router.post("/release")
def ask_for_release(request: Request, dag_id: str, user: User, body: OfRelease) -> JSONResponse:
    """Queue a release of dead letters. `ratchet release --dry-run` shows how many would fail again."""

    def act(ledger: Ledger, spec: Pipeline, reason: str, who: str, dry_run: bool) -> release.Released:
        return release.ask(ledger, spec, body.first, body.last, body.error, reason, who, dry_run=dry_run)

    return _perform(request, dag_id, user.get_name(), body, act)


@router.post("/pause-at")
def pause_at(request: Request, dag_id: str, user: User, body: OfPause) -> JSONResponse:
    """Pause the pipeline after a transaction."""

    def act(ledger: Ledger, spec: Pipeline, reason: str, who: str, dry_run: bool) -> Outcome:
        return pauses.pause_at(ledger, spec, body.txid, reason, who, dry_run=dry_run)

    return _perform(request, dag_id, user.get_name(), body, act)


@router.post("/resume")
def resume(request: Request, dag_id: str, user: User, body: Move) -> JSONResponse:
    """Resume a paused pipeline."""

    def act(ledger: Ledger, spec: Pipeline, reason: str, who: str, dry_run: bool) -> Outcome:
        return pauses.resume(ledger, spec, reason, who, dry_run=dry_run)

    return _perform(request, dag_id, user.get_name(), body, act)


@router.post("/detach")
def detach(request: Request, dag_id: str, user: User, body: OfDestination) -> JSONResponse:
    """Continue without a destination. Attaching can take a long time, so it needs `ratchet attach`."""

    def act(ledger: Ledger, spec: Pipeline, reason: str, who: str, dry_run: bool) -> destinations.Moved:
        return destinations.detach(ledger, spec.name, body.destination, reason, who, dry_run=dry_run)

    return _perform(request, dag_id, user.get_name(), body, act)


Act = Callable[[Ledger, Pipeline, str, str, bool], ActionResult]
"""Performs an action, given the ledger, spec, reason, user name and dry-run flag."""
PreviewDetails = Callable[[Ledger, Pipeline, ActionResult], tuple[list[str], list[str]]]
"""Returns extra lines for a dry run: those for `said` and those for `summary`."""


def _perform(
    request: Request, dag_id: str, who: str, body: Move, act: Act, details: PreviewDetails = lambda *_: ([], [])
) -> JSONResponse:
    """Preview the action, then apply it if requested and if its effect matches the confirmed one."""
    match body:
        case OfRange(first=int(first), last=int(last)) | OfRelease(first=int(first), last=int(last)) if last < first:
            raise SettingsError(f"last {last} is before first {first}")
        case _:
            pass
    pipelines = pipeline_cache(request)
    spec = pipelines.spec(dag_id)
    ledger = pipelines.ledger(spec, waits=True)
    reason = reason_given(body.reason or "") if not body.dry_run else body.reason or "dry run"
    preview = act(ledger, spec, reason, who, True)
    confirm = _digest(body, preview)
    if body.dry_run:
        return _respond(preview, confirm, *details(ledger, spec, preview))
    if body.confirm != confirm:
        raise IllegalMove(
            f"{spec.name}: the action's effect differs from the confirmed preview, so nothing was changed. Preview "
            "the action again and confirm it."
        )
    return _respond(act(ledger, spec, reason, who, False), None)


def _respond(
    result: ActionResult, confirm: str | None, output: Sequence[str] = (), summary: Sequence[str] = ()
) -> JSONResponse:
    text = {"said": [*output, *_command_output(result)], "summary": [*summarize(result), *summary]}
    return json_response({**document(result), **text, "confirm": confirm})


def _command_output(result: ActionResult) -> list[str]:
    match result:
        case Outcome():
            return lines_of(result)
        case replay.Asked():
            return replay.lines_of(result)
        case release.Released():
            return release.lines_of(result)
        case destinations.Moved():
            return destinations.lines_of(result)


def _digest(body: Move, preview: ActionResult) -> str:
    """Hash the arguments and their effect. The head is excluded because it advances by itself."""
    match preview:
        case Outcome():
            changes = [document(replace(change, reason=None)) for change in preview.changes]
            # The pause is excluded: without a txid, its position advances with the pipeline.
            effect: list[object] = [
                preview.move,
                changes,
                *(asdict(value) if value else None for value in (preview.opened, preview.lifted)),
            ]
            effect = [*effect, preview.accepted]
        case replay.Asked():
            effect = [preview.is_taken_back, preview.txids, preview.before, preview.left_out, preview.code]
        case release.Released():
            effect = [sorted(preview.letters.items()), preview.before, preview.left_out, preview.code]
        case destinations.Moved():
            effect = [preview.destination, preview.attached]
    value = body.model_dump(exclude={"dry_run", "reason", "confirm"})
    return sha256(json.dumps([preview.pipeline, value, plain(effect)], sort_keys=True).encode()).hexdigest()[:16]
