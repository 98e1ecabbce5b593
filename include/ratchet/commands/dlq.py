"""`ratchet dlq`: list and export dead letters."""

from __future__ import annotations

import json
import os
import stat
import sys
from collections.abc import Iterable, Iterator
from dataclasses import asdict
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer
from rich.table import Table

from ratchet.commands.context import JSON, NAME, ledger_of_environment, print_json_each
from ratchet.commands.output import escape_controls, format_cells, plain_table, print_parts
from ratchet.errors import SettingsError
from ratchet.ledger.times.cutoff import LATE
from ratchet.ledger.work import counted
from ratchet.values.plain import plain

if TYPE_CHECKING:
    from ratchet.operate.snapshot.letters import Counts, Letter


def dlq(
    context: typer.Context,
    name: Annotated[str, NAME],
    reason: Annotated[str | None, typer.Option(help="Filter by this reason.", show_default=False)] = None,
    txid: Annotated[int | None, typer.Option(help="Filter by this transaction.", min=1, show_default=False)] = None,
    limit: Annotated[
        int,
        typer.Option(
            help="The maximum number to list; 0 prints only the counts.", min=0, show_default="20, or all with --out"
        ),
    ] = 20,
    raw: Annotated[bool, typer.Option("--raw", help="Always print keys and values as base64.")] = False,
    out: Annotated[
        Path | None,
        typer.Option(help="Write them as JSON Lines to this file, with mode 600.", dir_okay=False, show_default=False),
    ] = None,
    as_json: Annotated[bool, JSON] = False,
) -> None:
    """Count dead letters by reason and list them, newest transaction first."""
    from ratchet.operate.snapshot.letters import counts, each
    from ratchet.spec.loading import load_pipeline

    pipeline = load_pipeline(name).name
    source = context.get_parameter_source("limit")
    if out is not None and source is not None and source.name == "DEFAULT":
        limit = sys.maxsize
    with ledger_of_environment() as ledger:
        letters = each(ledger, pipeline, reason, txid, limit)
        if out is not None:
            typer.echo(f"{counted(_write_json_lines(out, letters), 'dead letter')} written to {out}", err=as_json)
        elif as_json:
            print_json_each(map(asdict, letters))
        else:
            print_parts(_format_dead_letters(counts(ledger, pipeline), letters, raw))


def _format_dead_letters(counts: Counts, letters: Iterable[Letter], raw: bool) -> Iterator[str | Table]:
    total = counted(counts.counted, "dead letter") if counts.is_all else f"the newest {counts.counted:,} dead letters"
    yield f"{counts.pipeline}: {total}"
    table = plain_table("letters", "first", "last", "reason", numbers=("letters", "first", "last"))
    for reason in counts.reasons:
        table.add_row(*format_cells(reason.letters, reason.first_txid, reason.last_txid, reason.reason))
    yield table
    if any(LATE in reason.reason for reason in counts.reasons):
        yield f"run `ratchet release {counts.pipeline} --late --reason …` to load late records and restate the periods"
    for remedy in dict.fromkeys(reason.remedy for reason in counts.reasons if reason.remedy):
        yield f"{remedy}. Then deploy the spec and run `ratchet release {counts.pipeline} --reason …`"
    for letter in letters:
        position = f"{letter.topic}-{letter.partition} at {letter.offset}"
        yield f"{position}, transaction {letter.txid}: {escape_controls(letter.reason)}"
        fields = (("key", letter.key_text, letter.key_base64), ("value", letter.value_text, letter.value_base64))
        for label, text, base64 in fields:
            if base64 is not None:
                yield f"  {label}: {escape_controls(text) if text is not None and not raw else f'base64 {base64}'}"


def _write_json_lines(out: Path, letters: Iterable[Letter]) -> int:
    count = 0
    try:
        with open(out, "w", encoding="utf-8", opener=partial(os.open, mode=0o600)) as file:
            # An existing file keeps its mode when it is opened. A pipe or a terminal is left alone.
            if stat.S_ISREG(os.fstat(file.fileno()).st_mode):
                os.fchmod(file.fileno(), 0o600)
            for letter in letters:
                file.write(json.dumps(asdict(letter), default=plain, ensure_ascii=False) + "\n")
                count += 1
    except OSError as error:
        raise SettingsError(f"{out} cannot be written: {error.strerror}") from error
    return count
