"""The listener that writes a run's note, on the tables of the installed Airflow."""

from collections.abc import Iterator
from types import SimpleNamespace
from uuid import uuid4

import pytest
from airflow.models import import_all_models
from airflow.models.base import Base
from airflow.models.dagrun import DagRun, DagRunNote
from airflow.models.taskinstance import TaskInstance
from airflow.models.xcom import XComModel
from airflow.sdk.timezone import utcnow
from sqlalchemy import create_engine, insert, select, update
from sqlalchemy.orm import Session

from ratchet.airflow.reporting import notes
from ratchet.airflow.run_launcher import SUMMARY

pytestmark = pytest.mark.slow

BEGIN = {"dag_id": "orders", "run_id": "run", "task_id": "begin"}


@pytest.fixture
def session() -> Iterator[Session]:
    import_all_models()
    engine = create_engine("sqlite://")
    Base.metadata.create_all(engine)
    with Session(engine) as session:
        session.execute(insert(DagRun).values(dag_id="orders", run_id="run", run_type="manual", run_after=utcnow()))
        task = {"id": uuid4(), "state": "failed", "try_number": 1, "pool": "default_pool"}
        session.execute(insert(TaskInstance).values(**BEGIN, **task))
        yield session
    engine.dispose()


def end_run(session: Session, summary: str | None) -> str | None:
    """End the run as the scheduler does, and return its note."""
    if summary:
        XComModel.set(SUMMARY, summary, **BEGIN, serialize=False, session=session)
    run = session.scalars(select(DagRun)).one()
    run.dag = SimpleNamespace(has_task=lambda _: True, get_task=lambda _: SimpleNamespace(task_type="BeginOperator"))
    notes.on_dag_run_success(run)
    return session.scalar(select(DagRunNote.content))


def clear_run(session: Session) -> None:
    session.execute(update(DagRun).values(clear_number=DagRun.clear_number + 1))
    if hasattr(TaskInstance, "working_set"):
        # Airflow 3.4 archives the attempt with its XComs.
        session.scalars(select(TaskInstance)).one().prepare_db_for_next_try(session)
    else:
        XComModel.clear(**BEGIN, session=session)


@pytest.mark.parametrize(
    ("comment", "summary", "expected"),
    [
        ("", None, None),
        ("\n\nticket 7", None, "ticket 7"),
        ("\n\nticket 7", "Committed.", "ticket 7\n\nratchet: Committed."),
    ],
)
def test_a_cleared_run_loses_the_error_of_its_earlier_attempt(session: Session, comment, summary, expected):
    assert end_run(session, "Kafka is unreachable.") == "ratchet: Kafka is unreachable."
    session.execute(update(DagRunNote).values(content=DagRunNote.content + comment))
    clear_run(session)
    assert end_run(session, summary) == expected


def test_a_note_outlives_the_cleanup_of_xcoms(session: Session):
    end_run(session, "Committed.")
    XComModel.clear(**BEGIN, session=session)
    assert end_run(session, None) == "ratchet: Committed."
