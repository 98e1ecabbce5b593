"""The output of `ratchet --help` and `ratchet --version`."""

from __future__ import annotations

from collections.abc import Mapping
from importlib.metadata import PackageNotFoundError, version
from typing import Annotated, Any, cast

import typer
from typer.core import TyperCommand, TyperGroup

from ratchet.extras import DISTRIBUTION

TASKS: Mapping[str, tuple[str, ...]] = {
    "Build a pipeline": ("init", "validate", "migrate", "preview", "plan", "columns"),
    "Monitor": ("status", "lag", "dlq", "doctor", "verify", "explain"),
    "Correct data": ("replay", "release"),
    "Trace records and transactions": ("show", "history", "where", "origin"),
    "Pause and recover": ("retry", "pause-at", "resume", "abort", "void", "accept-loss", "repartitioned"),
    "Manage destinations": ("attach", "detach", "skip-row", "files", "optimize", "repair"),
    "Delete data": ("erase", "prune", "drop"),
    "Try and deploy": ("demo", "stack", "archive", "exporter"),
}
"""Every command under its heading, with the everyday ones first."""


class CommandsByTask(TyperGroup):
    """Lists the commands in the order of `TASKS`, each with the first sentence of its help."""

    def __init__(self, **options: Any):
        super().__init__(**options)
        for task, names in TASKS.items():
            for name in names:
                command = cast("TyperCommand", self.commands.pop(name))
                command.rich_help_panel = task
                command.short_help = (command.help or "").partition(". ")[0].removesuffix(".") + "."
                self.commands[name] = command


def _print_version(is_requested: bool) -> None:
    if not is_requested:
        return
    try:
        typer.echo(f"ratchet {version(DISTRIBUTION)}")
    except PackageNotFoundError:
        typer.echo(f"The version is unknown, because {DISTRIBUTION} is not installed. Install it with pip.", err=True)
        raise typer.Exit(1) from None
    raise typer.Exit


def global_options(
    show_version: Annotated[
        bool, typer.Option("--version", help="Show the version and exit.", callback=_print_version, is_eager=True)
    ] = False,
) -> None:
    """Declare the options that come before a command."""
