"""`ratchet demo`: run the flights pipelines on the embedded servers."""

from __future__ import annotations

import typer


def demo() -> None:
    """Load 336,776 flights on embedded servers, kill a task, backfill a month and verify the results.

    The servers keep running until Ctrl-C, unless CI=true.
    """
    from ratchet.extras import require

    require("demo", "`ratchet demo`")
    from ratchet.dev.demo.__main__ import main

    raise typer.Exit(main())
