"""Parameters of the destructive and destination commands. The general ones are in `context`."""

import typer

YES = typer.Option("--yes", help="Do not ask for confirmation.")
DESTINATION = typer.Argument(help="The destination's address, as shown by `ratchet status`.", show_default=False)
