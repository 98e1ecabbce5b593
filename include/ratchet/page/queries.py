"""Read-only routes. Lists contain only the pipelines that the user may read."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Annotated

from airflow.api_fastapi.auth.managers.models.base_user import BaseUser
from fastapi import APIRouter, HTTPException, Query, Request
from fastapi.responses import JSONResponse, StreamingResponse
from pydantic import AwareDatetime

from ratchet.airflow.connections import kafka_properties, spark_page
from ratchet.errors import Fenced, RatchetError, SpecError
from ratchet.ledger.transactions import read_line
from ratchet.operate.deletion.erase import parse_conditions
from ratchet.operate.mirrors import report
from ratchet.operate.replays.progress import progress
from ratchet.operate.snapshot import letters as dead
from ratchet.operate.snapshot import words
from ratchet.operate.snapshot.lag import Lag, lags, topics_to_query
from ratchet.operate.snapshot.places import origins, where
from ratchet.operate.snapshot.replay_window import replay_window
from ratchet.operate.snapshot.staleness import staleness
from ratchet.operate.snapshot.status import Status, statuses
from ratchet.operate.snapshot.timeline import timeline
from ratchet.operate.snapshot.transaction import of_run, transaction
from ratchet.operate.snapshot.versions import summaries, time_ranges_of
from ratchet.page.access import MAY_READ, User, editable, readable
from ratchet.page.advice import advised_standing, advised_status, polled_offsets
from ratchet.page.pipelines import Pipelines
from ratchet.page.replays import parse_txids, retained_offsets
from ratchet.page.responses import document, error_response, json_response
from ratchet.page.runs import request_view
from ratchet.protocol.mirrors import mirrors_of
from ratchet.source.topics import Topics
from ratchet.spec.pipeline import Pipeline
from ratchet.spec.quoting import command_for

SECONDS = 10
"""The timeout of a row search, which may scan a large table without an index."""
VALUE_BYTES = 10_000
"""Listed dead-letter values are truncated to this size. Downloads are complete."""

router = APIRouter(prefix="/api")


def pipeline_cache(request: Request) -> Pipelines:
    """Return the application's specs and ledgers."""
    return request.app.state.pipelines


@router.get("/pipelines")
def all_pipelines(request: Request, user: User) -> JSONResponse:
    """List the status of each readable pipeline in `pipelines`.

    `unknown` has the `pipelines`, `code` and `message` of each unreachable ledger.
    """
    pipelines = pipeline_cache(request)
    may_read = readable(user, pipelines.specs())
    may_move = editable(user, may_read)
    result: list[dict[str, object]] = []
    unknown: list[dict[str, object]] = []
    for name in sorted({spec.ledger for each, spec in pipelines.specs().items() if each in may_read}):
        specs = [spec for each, spec in pipelines.specs().items() if each in may_read and spec.ledger == name]
        try:
            with pipelines.ledger(specs[0]).snapshot() as conn:
                by_name = statuses(conn, [spec.name for spec in specs])
                by_name = {s.name: advised_status(conn, s, by_name[s.name], ask_kafka=False) for s in specs}
        except RatchetError as error:
            unknown.append({"pipelines": [s.name for s in specs], "code": error.code, "message": str(error)})
            continue
        result += [_status_document(spec, by_name[spec.name], spec.name in may_move) for spec in specs]
    return json_response({"pipelines": sorted(result, key=lambda item: str(item["pipeline"])), "unknown": unknown})


@router.get("/lag")
def all_lags(request: Request, user: User) -> JSONResponse:
    """List the Kafka lag of each readable pipeline in `lags`.

    `unknown` has the `pipelines`, `code` and `message` of each unreachable ledger or Kafka cluster.
    """
    pipelines = pipeline_cache(request)
    may_read = readable(user, pipelines.specs())
    groups: dict[tuple[str, str], list[Pipeline]] = {}
    for spec in pipelines.specs().values():
        if spec.name in may_read:
            groups.setdefault((spec.ledger, spec.kafka), []).append(spec)
    result: list[dict[str, object]] = []
    unknown: list[dict[str, object]] = []
    for specs in groups.values():
        names = [spec.name for spec in specs]
        try:
            result += [document(lag) for lag in _lags(pipelines, specs)]
        except RatchetError as error:
            unknown.append({"pipelines": names, "code": error.code, "message": str(error)})
    return json_response({"lags": sorted(result, key=lambda lag: str(lag["pipeline"])), "unknown": unknown})


@router.get("/source-differences")
def all_source_differences(request: Request, user: User, pipeline: str | None = None) -> JSONResponse:
    """List the `source_differences` of each readable mirror in `pipelines`, or only those of `pipeline`.

    This is separate from the status because it can scan tables. `unknown` is as in the list of pipelines.
    """
    pipelines = pipeline_cache(request)
    by_name = pipelines.specs()
    specs = [by_name[name] for name in sorted(readable(user, by_name)) if pipeline in (None, name)]
    specs = [spec for spec in specs if any(mirrors_of(spec))]
    result: list[dict[str, object]] = []
    unknown: list[dict[str, object]] = []
    for spec in specs:
        try:
            with pipelines.ledger(spec).snapshot() as conn:
                seconds = report.SECONDS / len(specs)
                differences = report.source_differences(conn, spec, partial(polled_offsets, spec), seconds)
            result.append({"pipeline": spec.name, "source_differences": [document(each) for each in differences]})
        except RatchetError as error:
            unknown.append({"pipelines": [spec.name], "code": error.code, "message": str(error)})
    return json_response({"pipelines": result, "unknown": unknown})


@router.get("/pipelines/{dag_id}", dependencies=[MAY_READ])
def one_pipeline(
    request: Request,
    dag_id: str,
    user: User,
    before: Annotated[int | None, Query(ge=2)] = None,
    most: Annotated[int, Query(ge=1, le=500)] = 100,
) -> JSONResponse:
    """Return a pipeline's status and a page of transactions, newest first. `earlier` is the next page's `before`."""
    pipelines = pipeline_cache(request)
    spec = pipelines.spec(dag_id)
    page = timeline(pipelines.ledger(spec), dag_id, before, most)
    with pipelines.ledger(spec).snapshot() as conn:
        times = time_ranges_of(conn, dag_id, [bar.txid for bar in page.bars], spec.event_column) if page.bars else {}
        advised = advised_status(conn, spec, page.status, ask_kafka=True)
    status = _status_document(spec, advised, bool(editable(user, {dag_id})))
    result = document(page)
    for bar, fields in zip(page.bars, result["bars"], strict=True):  # pyright: ignore[reportArgumentType]: a list
        fields["what"] = words.describe_revision(bar)
        fields["time_range"] = document(times[bar.txid]) if bar.txid in times else None
    return json_response({**result, "status": status})


@router.get("/pipelines/{dag_id}/staleness", dependencies=[MAY_READ])
def stale_results(request: Request, dag_id: str) -> JSONResponse:
    """List the periods from older code and the sinks that lack history.

    This is separate from the status because it contacts Kafka and reads the transform's source.
    """
    pipelines = pipeline_cache(request)
    spec = pipelines.spec(dag_id)
    with pipelines.ledger(spec).snapshot() as conn:
        return json_response(document(staleness(conn, spec, partial(retained_offsets, spec))))


@router.get("/pipelines/{dag_id}/replay-window", dependencies=[MAY_READ])
def correctable_history(request: Request, dag_id: str) -> JSONResponse:
    """Report how far back a pipeline can be corrected, and the space used. This can contact Kafka."""
    pipelines = pipeline_cache(request)
    spec = pipelines.spec(dag_id)
    with pipelines.ledger(spec).snapshot() as conn:
        window = replay_window(conn, spec, partial(polled_offsets, spec))
    return json_response({"replay_window": document(window) if window else None})


@router.get("/pipelines/{dag_id}/replay-progress", dependencies=[MAY_READ])
def replay_progress(request: Request, dag_id: str, txids: str, since: AwareDatetime | None = None) -> JSONResponse:
    """Report on a replay, given its transactions in the form `1-3,7` and the `since` that the action returned."""
    pipelines = pipeline_cache(request)
    spec = pipelines.spec(dag_id)
    with pipelines.ledger(spec).snapshot() as conn:
        line = read_line(conn, dag_id)
        return json_response(document(progress(conn, spec, parse_txids(txids, line.last_txid if line else 0), since)))


@router.get("/pipelines/{dag_id}/transactions/{txid}", dependencies=[MAY_READ])
def one_transaction(request: Request, dag_id: str, txid: int, user: User) -> JSONResponse:
    """Return a transaction's details, or 404 if it does not exist or was pruned.

    `spark_pages` maps application ids to Spark UI URLs, if the Spark connection has a template for them. `halted_why`
    has the cause and remedies of a halt at this transaction.
    """
    pipelines = pipeline_cache(request)
    spec = pipelines.spec(dag_id)
    try:
        result = transaction(pipelines.ledger(spec), dag_id, txid, spec.event_column)
    except Fenced as error:
        return error_response(404, error.code, type(error).__name__, str(error))
    # Without the transform's source, `stale` stays null.
    with suppress(SpecError), pipelines.ledger(spec).snapshot() as conn:
        result = replace(result, standing=advised_standing(conn, spec, result.standing))
        if summary := summaries(conn, spec, [txid]).get(txid):
            result = replace(result, stale=summary.stale, missing_sinks=summary.missing_sinks)
    page_of = spark_page(spec.spark)
    ids = {part.application_id for part in result.slices if part.application_id}
    more = {
        "timezone": spec.timezone,
        "revisions": [{**document(row), "what": words.describe_revision(row)} for row in result.revisions],
        "spark_pages": {application: page_of(application) for application in sorted(ids)} if page_of else {},
        "may_move": dag_id in editable(user, {dag_id}),
        "halted_why": words.describe_halt_at(result.standing) if result.standing else None,
    }
    return json_response({**document(result), **more})


@router.get("/pipelines/{dag_id}/runs", dependencies=[MAY_READ])
def transactions_of_run(request: Request, dag_id: str, run_id: str) -> JSONResponse:
    """List a DAG run's first transaction for each clear, latest first. A skipped run has none.

    `request` has all transactions of a backfill, a replay or a cleared run, and is null for other runs.
    """
    pipelines = pipeline_cache(request)
    spec = pipelines.spec(dag_id)
    bindings = of_run(pipelines.ledger(spec), dag_id, dag_id, run_id)
    with pipelines.ledger(spec).snapshot() as conn:
        view = request_view(conn, spec, run_id, bindings[0].clear_number if bindings else 0)
    return json_response({"runs": [document(row) for row in bindings], "request": document(view) if view else None})


@router.get("/pipelines/{dag_id}/letters/counts", dependencies=[MAY_READ])
def letter_counts(request: Request, dag_id: str, user: User) -> JSONResponse:
    """Count dead letters by reason and by transaction. `may_move` is true if the user may release them."""
    pipelines = pipeline_cache(request)
    result = document(dead.counts(pipelines.ledger(pipelines.spec(dag_id)), dag_id))
    return json_response({**result, "may_move": dag_id in editable(user, [dag_id])})


@router.get("/pipelines/{dag_id}/letters", dependencies=[MAY_READ])
def some_letters(
    request: Request,
    dag_id: str,
    user: User,
    reason: str | None = None,
    txid: int | None = None,
    after: str | None = None,
    most: Annotated[int, Query(ge=1, le=500)] = 50,
) -> JSONResponse:
    """Return a page of dead letters. `next` is the next page's `after`.

    Keys, values and headers require permission to edit the DAG. Without it they are omitted and `withheld` is true.
    """
    pipelines = pipeline_cache(request)
    spec = pipelines.spec(dag_id)
    page = dead.letters(pipelines.ledger(spec), dag_id, reason, txid, after, most, VALUE_BYTES)
    withheld = _is_withheld(spec, user)
    result = [_letter(letter, withheld=withheld) for letter in page.letters]
    return json_response({"pipeline": dag_id, "letters": result, "next": page.next, "withheld": withheld})


@router.get("/pipelines/{dag_id}/letters/download", dependencies=[MAY_READ])
def letters_to_keep(
    request: Request, dag_id: str, user: User, reason: str | None = None, txid: int | None = None
) -> StreamingResponse:
    """Download complete dead letters as JSON lines."""
    pipelines = pipeline_cache(request)
    spec = pipelines.spec(dag_id)
    ledger, withheld = pipelines.ledger(spec), _is_withheld(spec, user)

    def lines() -> Iterator[str]:
        for letter in dead.each(ledger, dag_id, reason, txid, 1_000_000):
            yield json.dumps(_letter(letter, withheld=withheld), ensure_ascii=False) + "\n"

    headers = {"Content-Disposition": f'attachment; filename="{spec.name}-dead-letters.jsonl"'}
    return StreamingResponse(lines(), media_type="application/x-ndjson", headers=headers)


@router.get("/pipelines/{dag_id}/where", dependencies=[MAY_READ])
def where_is(
    request: Request,
    dag_id: str,
    user: User,
    partition: Annotated[int, Query(ge=0)],
    offset: Annotated[int, Query(ge=0)],
    topic: str | None = None,
) -> JSONResponse:
    """Find a record's transactions and its rows in each sink. Rows are withheld like dead letters.

    `topic` is required if the pipeline has several. `shown` repeats the rows as text, because JavaScript rounds numbers
    of more than 15 digits.
    """
    pipelines = pipeline_cache(request)
    spec = pipelines.spec(dag_id)
    result = document(where(pipelines.ledger(spec), spec, partition, offset, topic or None))
    withheld = _is_withheld(spec, user)
    for place in result["places"]:  # pyright: ignore[reportGeneralTypeIssues]: a list
        for sink in place["sinks"]:
            sink["rows"] = [{} if withheld else row for row in sink["rows"]]
            sink["shown"] = [json.dumps(row, ensure_ascii=False) for row in sink["rows"]]
    return json_response({**result, "withheld": withheld})


@router.get("/pipelines/{dag_id}/origin", dependencies=[MAY_READ])
def comes_from(
    request: Request, dag_id: str, user: User, sink: str, key: Annotated[list[str], Query(description="COLUMN=VALUE")]
) -> JSONResponse:
    """Find the transactions and records that produced the rows with these column values.

    Returns 403 unless the user may edit the DAG, because searches would reveal the rows' values.
    """
    pipelines = pipeline_cache(request)
    spec = pipelines.spec(dag_id)
    if _is_withheld(spec, user):
        raise HTTPException(403, f"searching the rows of {spec.name} requires permission to edit its DAG")
    return json_response(document(origins(pipelines.ledger(spec), spec, sink, parse_conditions(key), SECONDS)))


def _status_document(spec: Pipeline, status: Status, may_move: bool) -> dict[str, object]:
    unfinished = [{**document(row), "why": words.explain_state(status, row)} for row in status.unfinished]
    destinations = [
        {
            **document(each),
            "said": words.describe_destination(status.pipeline, each),
            "attach_command": command_for("attach", status.pipeline, each.destination),
        }
        for each in status.destinations
    ]
    return {
        **document(status),
        "unfinished": unfinished,
        "destinations": destinations,
        "drift": [{**document(each), "escaped_columns": each.escaped_columns} for each in status.drift],
        "in_flight": status.in_flight,
        "topic": status.topic or spec.source.title,
        "sinks": [sink.name for sink in spec.sinks],
        "timezone": spec.timezone,
        "event_time": spec.event_time,
        "is_private": spec.private,
        "may_move": may_move,
        "halted_why": words.describe_halt(status),
        "refused_why": words.describe_refusals(status),
        "asked": words.describe_queue(status),
        "paused_why": words.describe_pause(status),
        "said": words.format_status(status),
    }


def _lags(pipelines: Pipelines, specs: list[Pipeline]) -> list[Lag]:
    with Topics(kafka_properties(specs[0].kafka)) as brokers:
        # Read Kafka first, so that records committed in the meantime do not count as lag.
        with pipelines.ledger(specs[0]).snapshot() as conn:
            names = topics_to_query(conn, specs)
        ends = brokers.ends(names)
        with pipelines.ledger(specs[0]).snapshot() as conn:
            return list(lags(conn, [spec.name for spec in specs], ends, brokers.times).values())


def _is_withheld(spec: Pipeline, user: BaseUser) -> bool:
    return not editable(user, {spec.name})


def _letter(letter: dead.Letter, *, withheld: bool) -> dict[str, object]:
    result = document(letter)
    if withheld:
        result |= dict.fromkeys(("key_text", "key_base64", "value_text", "value_base64")) | {"headers": []}
    return result
