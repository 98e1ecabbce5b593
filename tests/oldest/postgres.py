"""The oldest supported PostgreSQL, initialized so that the embedded stack's role is not a superuser."""

from __future__ import annotations

import os
import shlex
import shutil
from pathlib import Path

import psycopg

from ratchet.dev.stack.postgres import USER
from ratchet.operate.doctor.versions import SUPPORTED

MAJOR = int(SUPPORTED["PostgreSQL"].oldest)
PROGRAMS = Path(os.environ.get("RATCHET_POSTGRES_BIN") or f"/usr/lib/postgresql/{MAJOR}/bin").absolute()

# A wrapper also covers stacks that tests start in other processes. The privileges are for the tests, which create
# databases and roles, take backups, end sessions and bypass triggers to corrupt a ledger.
INITDB = """#!/bin/sh -e
for argument; do
  case $previous in -D) data=$argument;; --pwfile) password=$(cat "$argument");; esac
  previous=$argument
done
{programs}/initdb "$@" -U postgres
{programs}/postgres --single -D "$data" -c exit_on_error=on postgres <<SQL
create role {user} login createdb createrole replication password '$password'
grant pg_signal_backend, pg_checkpoint to {user}
grant set on parameter session_replication_role to {user}
SQL
"""


def link_programs(folder: Path) -> Path:
    """Fill `folder` with links to PostgreSQL's programs and a wrapper for initdb, and return it."""
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir()
    for program in PROGRAMS.iterdir():
        if program.name != "initdb":
            (folder / program.name).symlink_to(program)
    (folder / "initdb").write_text(INITDB.format(programs=shlex.quote(str(PROGRAMS)), user=USER))
    (folder / "initdb").chmod(0o755)
    return folder


def as_superuser(url: str) -> str:
    """Return a superuser's URL for a database of the embedded stack, in either test environment."""
    with psycopg.connect(url) as conn:
        is_superuser = conn.info.parameter_status("is_superuser") == "on"
    return url if is_superuser else url.replace(f"//{USER}:", "//postgres:", 1)
