"""`ratchet files`: list the committed files of a Files destination."""

from __future__ import annotations

from dataclasses import asdict
from typing import Annotated

import typer

from ratchet.commands.context import JSON, NAME, opener, print_json_each


def files(
    name: Annotated[str, NAME],
    destination: Annotated[
        str | None, typer.Argument(help="Its address, if the pipeline has several.", show_default=False)
    ] = None,
    as_json: Annotated[bool, JSON] = False,
) -> None:
    """List the committed data files of a Files destination, one path per line.

    Give these paths to readers of an object store, where a listing also shows uncommitted files.
    """
    from ratchet.operate.delivery.committed_files import committed_files
    from ratchet.spec.loading import load_pipeline

    spec = load_pipeline(name)
    listed = committed_files(spec, destination, opener(spec))
    if as_json:
        print_json_each(map(asdict, listed))
    else:
        for file in listed:
            typer.echo(file.path)
