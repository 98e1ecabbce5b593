"""`ratchet verify`: check the sinks against the ledger."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import asdict, replace
from functools import partial
from typing import TYPE_CHECKING, Annotated

import typer

from ratchet.commands.context import FAULTS, JSON, NAME, ledger_of_environment, opener, print_json, servers, spark_url
from ratchet.commands.progress import progress
from ratchet.commands.retained_offsets import prompt_offsets, retained_offsets

if TYPE_CHECKING:
    from ratchet.ledger.connection import Ledger
    from ratchet.operate.verify import Check
    from ratchet.spec.pipeline import Pipeline


def verify(
    name: Annotated[str, NAME],
    recompute: Annotated[
        bool, typer.Option("--recompute", help="Also reread the records and rerun the transform; needs RATCHET_SPARK.")
    ] = False,
    destinations: Annotated[
        bool,
        typer.Option("--destinations/--ledger-only", help="Check destinations (the default), or skip them."),
    ] = True,
    since: Annotated[
        int, typer.Option(help="The first transaction to check; earlier ones are assumed correct.", min=1)
    ] = 1,
    as_json: Annotated[bool, JSON] = False,
    contents: Annotated[bool, typer.Option("--contents", help="Also compare the values in destinations.")] = False,
) -> None:
    """Check the sinks against the ledger: history, offset ranges, txids, row counts, checksums and kept records.

    Destinations are checked too, which needs their connections. A lake copy that lags gets its delivery first.
    The output ends with a list of everything that was not checked.
    Exits with status 3 if a check finds a fault, a destination cannot be read, or --recompute skips a transaction.
    """
    from ratchet.operate.replays.advice import after_faults
    from ratchet.operate.verification.destinations import tally
    from ratchet.operate.verification.gaps import AGGREGATES, GAPS
    from ratchet.operate.verification.kept import KEPT, damage_advice
    from ratchet.operate.verification.omissions import NOT_RECOMPUTED, by_options
    from ratchet.operate.verification.sources import SOURCES, verify_sources
    from ratchet.operate.verify import verify as run
    from ratchet.spec.loading import load_pipeline

    if contents and not destinations:
        raise typer.BadParameter("use either --contents or --ledger-only, not both")
    spec = load_pipeline(name)
    with ledger_of_environment() as ledger, progress(f"{spec.name}: verifying") as reporter:
        checks = run(ledger, spec, since, reporter.at, opener(spec) if destinations else None)
        if destinations:
            checks += tally(ledger, spec, opener(spec), since, reporter.at, contents=contents)
        if recompute:
            checks += _recompute(ledger, spec, since, reporter.say)
        checks += verify_sources(ledger, spec, partial(prompt_offsets, spec))
        advice = None
        with_own_advice = GAPS, KEPT, AGGREGATES, SOURCES, NOT_RECOMPUTED
        if not as_json and any(check.faults for check in checks if check.what not in with_own_advice):
            with ledger.snapshot() as conn:
                advice = after_faults(conn, spec, since, partial(retained_offsets, spec))
        if any(check.faults for check in checks if check.what == KEPT):
            advice = f"{advice or ''} {damage_advice(spec.name)}".lstrip()
    omitted = by_options(spec, destinations=destinations, recompute=recompute)
    checks[0] = replace(checks[0], unchecked=(*checks[0].unchecked, *omitted))
    if as_json:
        print_json([asdict(check) for check in checks])
    else:
        _print(checks, advice)
    if any(check.faults for check in checks):
        raise typer.Exit(FAULTS)


def _print(checks: list[Check], advice: str | None) -> None:
    for check in checks:
        result = "skip" if check.unchecked and not check.checked else "ok"
        result = "FAULT" if check.faults else result
        typer.echo(f"{result:5} {check.what}: {check.checked:,} checked")
        for finding in check.faults:
            typer.echo(f"      {finding}")
    if advice:
        typer.echo(f"{advice} docs/reference/checks.md explains each check.")
    typer.echo("Not checked:")
    for note in dict.fromkeys(note for check in checks for note in check.unchecked) or ["nothing"]:
        typer.echo(f"      {note}")


def _recompute(ledger: Ledger, spec: Pipeline, since: int, report: Callable[[str], None]) -> list[Check]:
    from ratchet.ledger.transactions import read_line
    from ratchet.operate.verification.omissions import verify_recomputed
    from ratchet.operate.verify import recompute as run
    from ratchet.spark.dry_runs import DryRuns
    from ratchet.spark.engine import session_for
    from ratchet.spark.slice import recompute

    connections, skipped = servers(spec), set[int]()
    with session_for(spec, spark_url(), connections.kafka, preview=True) as session:
        check = run(
            ledger,
            spec,
            lambda works: recompute(session, spec, works, connections),
            since,
            report,
            connections.endpoints,
            skipped.update,
            DryRuns(session, spec, connections).recompute_many,
        )
    with ledger.snapshot() as conn:
        state = read_line(conn, spec.name)
    return [check, *verify_recomputed(spec.name, skipped, state.head if state else 0)]
