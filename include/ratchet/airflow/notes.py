"""Writes a run's summary into its note.

Tasks cannot set a note, so they push the summary to XCom, and this listener copies it when the scheduler ends the run.
"""

from __future__ import annotations

from typing import Any

from airflow.listeners import hookimpl

from ratchet.airflow.run_launcher import SUMMARY, is_pipeline_run

_MARKER = "ratchet: "
_MAX_LENGTH = 1000


@hookimpl
def on_dag_run_success(dag_run: Any) -> None:
    _write_note(dag_run)


@hookimpl
def on_dag_run_failed(dag_run: Any) -> None:
    _write_note(dag_run)


def merged(note: str | None, summary: str) -> str:
    """Append a summary to a note in place of an earlier one. The user's text is never shortened."""
    kept = "\n\n".join(part for part in (note or "").split("\n\n") if part and not part.startswith(_MARKER))
    text = "\n\n".join(filter(None, [kept, _MARKER + " ".join(summary.split())]))
    if len(text) <= _MAX_LENGTH:
        return text
    return text[: _MAX_LENGTH - 1] + "…" if len(kept) + len(_MARKER) + 3 < _MAX_LENGTH else kept


def _write_note(dag_run: Any) -> None:
    if not is_pipeline_run(dag_run):
        return
    from airflow.models.dagrun import DagRunNote
    from airflow.models.xcom import XComModel
    from sqlalchemy import insert, select, update
    from sqlalchemy.orm import object_session

    session = object_session(dag_run)
    if session is None:
        return
    conn = session.connection()
    # This is the scheduler's own transaction, which an error must not abort.
    with conn.begin_nested():
        pushed = select(XComModel.value).where(XComModel.dag_run_id == dag_run.id, XComModel.key == SUMMARY)
        summary = conn.execute(pushed.order_by(XComModel.timestamp.desc()).limit(1)).scalar()
        if not isinstance(summary, str):
            return
        same = DagRunNote.dag_run_id == dag_run.id
        note = conn.execute(select(DagRunNote.content).where(same)).first()
        if note is None:
            conn.execute(insert(DagRunNote).values(dag_run_id=dag_run.id, content=merged(None, summary)))
        else:
            conn.execute(update(DagRunNote).where(same).values(content=merged(note.content, summary)))
