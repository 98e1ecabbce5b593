"""`ratchet replay --dry-run`: preview a replay from the ledger, and compare its rows if Spark Connect is configured."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import asdict, replace
from functools import partial

import typer

from ratchet.commands.context import optional_spark_url, print_json, print_tried, servers, spark_url
from ratchet.commands.output import print_lines
from ratchet.commands.progress import progress
from ratchet.commands.retained_offsets import retained_offsets
from ratchet.ledger.connection import Ledger
from ratchet.operate.replays.advice import lookup_warning
from ratchet.operate.replays.diff import Difference, differences, lines_of
from ratchet.operate.replays.plan import Selection, describe, plan
from ratchet.spec.pipeline import Pipeline

_WITHOUT_SPARK = (
    "not computed: the new rows, and whether the transform succeeds; set RATCHET_SPARK=sc://HOST:15002 to compare them"
)


def preview(ledger: Ledger, spec: Pipeline, selection: Selection, *, as_json: bool) -> None:
    """Print the preview, and exit with status 1 if the replay would be incomplete."""
    txids = None if selection.stale else selection.txids
    # Scripts rely on the dry run of a txid range to test the transform.
    spark = spark_url() if txids else optional_spark_url()
    with ledger.snapshot() as conn:
        planned = plan(conn, spec, selection, partial(retained_offsets, spec))
    if planned.txids and not spark:
        planned = replace(planned, notes=(*planned.notes, _WITHOUT_SPARK))
    # The comparison of a txid range reports the transactions that it leaves out.
    print_lines(
        describe(replace(planned, notes=tuple(lookup_warning(spec))) if spark and txids else planned), err=as_json
    )
    if spark and (compared := txids or planned.txids):
        results = _compare(ledger, spec, spark, compared, selection, err=as_json)
        planned = replace(planned, differences=tuple(results))
    fails = bool(planned.problems) or any(each.fails for each in planned.differences or ())
    if txids and not planned.txids and not planned.differences:
        print_lines([f"{spec.name}: the replay would fail, because nothing can be queued"], err=True)
        fails = True
    if as_json and txids is None:
        print_json(asdict(planned))
        raise typer.Exit(int(fails))
    # The JSON for a txid range is a list with one element per transaction.
    print_tried(planned.differences or (), fails, as_json)


def _compare(
    ledger: Ledger, spec: Pipeline, spark: str, txids: Sequence[int], selection: Selection, *, err: bool
) -> Iterator[Difference]:
    from ratchet.spark.engine import session_for
    from ratchet.spark.slice import encode

    connections = servers(spec)
    with (
        progress(f"{spec.name}: reprocessing", len(txids)) as reporter,
        session_for(spec, spark, connections.kafka, preview=True) as session,
    ):
        again = partial(encode, session, spec, servers=connections)
        for txid in txids:
            for result in differences(
                ledger,
                spec,
                lambda works, take: again(works, take=take),
                txid,
                txid,
                voided=selection.voided,
                accept_loss=selection.accept_loss,
            ):
                if isinstance(result, Difference):
                    typer.echo("\n".join(lines_of(result)), err=err)
                    yield result
                else:
                    typer.echo(f"skipping transaction {txid}: {result[1]}", err=err)
            reporter.step()
