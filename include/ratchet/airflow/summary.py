"""A run's summary, for the task log and the run note."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from ratchet.airflow.bundles import describe_old_bundle
from ratchet.airflow.run_launcher import SUMMARY
from ratchet.ledger.connection import Ledger
from ratchet.logs import get_logger
from ratchet.operate.runs.outcome import transform_warnings
from ratchet.operate.snapshot.letters import unreleased
from ratchet.spec.pipeline import Pipeline

_MAX_LENGTH = 900
"""A note holds 1,000 characters, and that of a follow-up run begins with the reason for the run."""
_MIN_TEXT = 300
_SHORTENED = "… (see the task log)."


def summarize(
    context: Any, ledger: Ledger, spec: Pipeline, lines: Sequence[str] = (), commit: tuple[int, int] | None = None
) -> None:
    """Log the lines and any warnings about the pipeline, and leave both for the run's note.

    `commit` is the txid and revision of a transaction that the run has committed.
    """
    with ledger.begin() as conn:
        letters = unreleased(conn, [spec.name]).get(spec.name)
        warnings = transform_warnings(conn, spec.name, *commit) if commit else []
    warnings += [f"The pipeline has {letters.describe(spec.name)}."] if letters else []
    warnings += filter(None, [describe_old_bundle(context)])
    for line in lines:
        get_logger().info(line)
    for warning in warnings:
        get_logger().warning(warning)
    if lines or warnings:
        is_long = len(" ".join([*lines, *warnings])) > _MAX_LENGTH
        text = " ".join(map(_abridged, lines) if is_long else lines)
        context["ti"].xcom_push(SUMMARY, fit_note(text, " ".join(warnings)))


def _abridged(line: str) -> str:
    """Cut the middle of a long error, so that its line number and the advice after it fit in the note."""
    return line if len(line) <= 520 else f"{line[:300]} … {line[-200:]}"


def fit_note(text: str, warnings: str) -> str:
    """Join both parts within the length of a note. The text is shortened first, but keeps its beginning."""
    text = _shortened(text, max(_MAX_LENGTH - len(warnings) - 1, _MIN_TEXT))
    return _shortened(f"{text} {warnings}".strip(), _MAX_LENGTH)


def _shortened(text: str, length: int) -> str:
    return text if len(text) <= length else text[: length - len(_SHORTENED)] + _SHORTENED
