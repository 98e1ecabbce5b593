"""The ledger's schema revisions, which `ratchet migrate` applies with Alembic.

Files in `versions` never change once they are on the main branch. To change the schema, add `NNNN_name.py`, whose
`revision` is its file name without the suffix. A revision must not commit: the whole upgrade is one transaction.
"""

from __future__ import annotations

from pathlib import Path

from sqlalchemy import Connection, text

from ratchet.errors import NotMigrated

FORMAT_1 = "0001"
"""The revision of a format 1 ledger, which `ratchet migrate` converts to BASELINE."""
BASELINE = "0001_eacc16a9"
"""The revision that `0001_ledger.py` creates: format 2."""
REVISION = BASELINE
"""The name under which that frozen file imports it."""

_FILES = sorted(Path(__file__).with_name("versions").glob("[0-9][0-9][0-9][0-9]_*.py"))
REVISIONS = (BASELINE, *(file.stem for file in _FILES[1:]))
"""All revisions, oldest first. They come from file names so that tasks need not import Alembic."""
HEAD = REVISIONS[-1]
"""The revision that this version needs."""

WRONG_REVISION = "RT204"
"""The SQLSTATE that GUARD raises. The error's message is the ledger's revision."""
GUARD = f"""do $$ declare actual text; begin
if has_schema_privilege(to_regnamespace('ratchet'), 'usage') then
    if has_table_privilege(to_regclass('ratchet.alembic_version'), 'select') then
        select version_num into actual from ratchet.alembic_version;
        if actual <> '{HEAD}' then raise sqlstate '{WRONG_REVISION}' using message = actual; end if;
    end if;
end if; end $$"""  # noqa: S608 (constants only)
"""Starts every database transaction, and fails if the ledger has another revision.

Its lock on the version table makes an upgrade wait for the transaction. A missing ledger or privilege is left for the
following statements to report.
"""


def check(conn: Connection) -> None:
    """Raise NotMigrated unless the ledger exists and has the revision that this version needs."""
    found = conn.execute(text("select version_num from ratchet.alembic_version")).scalar_one_or_none()
    if found != HEAD:
        raise mismatch(found)


def is_pending(conn: Connection, pipeline: str) -> bool:
    """Return whether a revision has stopped the pipeline until `ratchet migrate` checks its spec."""
    query = text("select upgrade_pending from ratchet.pipelines where pipeline = :pipeline")
    return bool(conn.scalar(query, {"pipeline": pipeline}))


def check_pipeline(conn: Connection, pipeline: str) -> None:
    """Raise NotMigrated if the pipeline's upgrade is pending."""
    if is_pending(conn, pipeline):
        raise NotMigrated(f"{pipeline}: its upgrade is not complete. Run `ratchet migrate {pipeline}`")


def can_upgrade(revision: str | None) -> bool:
    """Return whether migrations lead from `revision` to HEAD. None stands for an empty database."""
    return revision in (None, FORMAT_1, *REVISIONS)


def mismatch(revision: str | None) -> NotMigrated:
    """Return the error for a ledger at another revision than HEAD."""
    number = (revision or "")[:4]
    if can_upgrade(revision):
        relation, remedy = "older than", "Run `ratchet migrate` as the ledger's owner"
    elif number.isdigit() and number > HEAD[:4]:
        relation, remedy = "newer than", "Upgrade ratchet here to the version that migrated the ledger"
    else:
        relation, remedy = "not a known predecessor of", "Use the build of ratchet that last migrated the ledger"
    return NotMigrated(
        f"the ledger's schema is {revision}, which is {relation} {HEAD}, the schema of this version of ratchet; "
        f"nothing was changed. {remedy}"
    )
