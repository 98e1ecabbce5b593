"""What an operator does for a direct sink after a restore of the ledger, as the manual describes it."""

from __future__ import annotations

import shutil
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from deltalake import DeltaTable
from deltalake.exceptions import TableNotFoundError
from pyiceberg.catalog import load_catalog
from pyiceberg.exceptions import NoSuchTableError

from ratchet import DeltaLake, Files, Iceberg, TwoPhase
from ratchet.spec.destination import DeclaredDestination


def delete_rows_after(head: int, into: DeclaredDestination, catalogs: Mapping[str, Mapping[str, str]]) -> None:
    """Delete the rows of the transactions that the restored ledger has not committed."""
    with suppress(TableNotFoundError, NoSuchTableError):
        match into:
            case Files():
                for directory in Path(into.name).glob("data/*/ratchet_txid=*"):
                    if int(directory.name.partition("=")[2]) > head:
                        shutil.rmtree(directory)
            case TwoPhase():
                Path(into.target, "marker").unlink(missing_ok=True)
                for file in Path(into.target).glob("*.jsonl"):
                    if int(file.name.partition("-")[0]) > head:
                        file.unlink()
            case DeltaLake():
                DeltaTable(into.name).delete(f"_txid > {head}")
            case Iceberg():
                load_catalog(into.catalog, **catalogs[into.catalog]).load_table(into.name).delete(f"_txid > {head}")
