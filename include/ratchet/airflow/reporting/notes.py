"""Writes a run's summary into its note.

Tasks cannot set a note, so they push the summary to XCom, and this listener copies it when the scheduler ends the run.
"""

from __future__ import annotations

from typing import Any

from airflow.listeners import hookimpl

from ratchet.airflow.reporting.note_text import MAX_LENGTH, render
from ratchet.airflow.run_launcher import SUMMARY, is_pipeline_run

_MARKER = "ratchet: "


@hookimpl
def on_dag_run_success(dag_run: Any) -> None:
    _write_note(dag_run)


@hookimpl
def on_dag_run_failed(dag_run: Any) -> None:
    _write_note(dag_run)


def merged(note: str | None, summary: str) -> str:
    """Append a summary to a note in place of an earlier one. The user's text is never shortened."""
    kept = "\n\n".join(part for part in (note or "").split("\n\n") if part and not part.startswith(_MARKER))
    start = f"{kept}\n\n{_MARKER}" if kept else _MARKER
    text = render(summary, MAX_LENGTH - len(start))
    return start + text if text else kept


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
    with conn.begin_nested(), session.no_autoflush:
        # Airflow 3.4 keeps the XComs of earlier attempts, and hides them only from the session's queries.
        newest = XComModel.get_many(dag_ids=dag_run.dag_id, run_id=dag_run.run_id, key=SUMMARY, limit=1)
        summary = session.scalar(newest.with_only_columns(newest.column_descriptions[0]["entity"].value))
        if not isinstance(summary, str) and not dag_run.clear_number:
            return
        same = DagRunNote.dag_run_id == dag_run.id
        note = conn.execute(select(DagRunNote.content).where(same)).first()
        if not isinstance(summary, str):
            # A cleared run that has nothing to report must not keep the error of its earlier attempt.
            if note and _MARKER in (note.content or ""):
                conn.execute(update(DagRunNote).where(same).values(content=merged(note.content, "") or None))
        elif note is None:
            conn.execute(insert(DagRunNote).values(dag_run_id=dag_run.id, content=merged(None, summary)))
        else:
            conn.execute(update(DagRunNote).where(same).values(content=merged(note.content, summary)))
