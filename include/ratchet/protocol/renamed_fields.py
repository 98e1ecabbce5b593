"""Refuses to commit a load in which a producer has renamed a declared field, whose column would become null."""

from __future__ import annotations

import re
from collections.abc import Mapping

from sqlalchemy import Connection, select, update

from ratchet.errors import Refused
from ratchet.ledger.rows import Line, Transaction
from ratchet.ledger.schema import pipelines, slices
from ratchet.spec.quoting import python_fragment
from ratchet.values import field_history
from ratchet.values.drift import Drift
from ratchet.values.field_history import History, Lack


def check(conn: Connection, line: Line, row: Transaction) -> None:
    """Raise Refused for a renamed field, or else add the load's findings to the history. Needs the pipeline's lock."""
    s = slices.c
    voted = s.pipeline == row.pipeline, s.txid == row.txid, s.epoch == row.epoch, s.field_history.is_not(None)
    findings = field_history.merged(conn.scalars(select(s.field_history).where(*voted)))
    if not findings:
        return
    # `line` may precede other commits of the same group.
    histories = read(conn, row.pipeline)
    for topic, each in findings.items():
        history = histories.get(topic, History())
        if renames := history.renames(each):
            raise Refused(_describe(line, *min(renames.items(), key=lambda rename: rename[1].time)))
        histories[topic] = history.extended(each)
    stored = field_history.to_json(histories)
    conn.execute(update(pipelines).where(pipelines.c.pipeline == row.pipeline).values(field_history=stored))
    conn.execute(update(slices).where(*voted).values(field_history=None))


def check_spelling(drift: Drift, histories: Mapping[str, History]) -> None:
    """Raise Refused if the first load of a declared field finds it only in another case or with other separators."""
    history = histories.get(drift.topic, History())
    loaded = {name for path in (*history.counts, *history.optional) for name in path.split(" or ")}
    undeclared = {_letters(each.field): each.field for each in drift.undeclared}
    for field in (each.field for each in drift.vanished if loaded.isdisjoint(each.field.split(" or "))):
        if other := undeclared.get(_letters(field)):
            raise Refused(
                f"topic {drift.topic}: no record has the field {field}, but some have {other}, so its column would be "
                f"null. Declare the column `… from {python_fragment(other)} or {python_fragment(field)}`, or list "
                f"an unrelated field in Topic(ignored_fields=[{other!r}])"
            )


def _letters(name: str) -> str:
    return re.sub(r'[-_ "]', "", name).casefold()


def read(conn: Connection, pipeline: str) -> dict[str, History]:
    return field_history.histories(
        conn.scalar(select(pipelines.c.field_history).where(pipelines.c.pipeline == pipeline))
    )


def _describe(line: Line, path: str, lack: Lack) -> str:
    names = [*filter(None, lack.others.values())]
    new = python_fragment(names[0]) if len(names) == 1 else "NEW_NAME"
    if "[]" in path:
        remedy = f"add {new} to the struct's type, and choose between the two in a transform"
    else:
        remedy = f"read both names with a column `… from {new} or {python_fragment(path)}`"
    return (
        f"record {line.topics.said(lack.partition)} offset {lack.time[1]} lacks the field {path}, which all earlier "
        f"records had, and has a new field{': ' * bool(names)}{', '.join(names)}. If only its name changed, {remedy}. "
        "If its unit or meaning changed too, declare the new field as another column, and convert it in a transform. "
        "In that case, or if the old field is optional, list it in "
        f"Topic(ignored_fields=[{path.rpartition(' or ')[2]!r}])"
    )
