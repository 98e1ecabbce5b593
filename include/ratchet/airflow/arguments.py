"""Builds DAG and task arguments from a spec, importing and validating the callbacks that it names."""

from __future__ import annotations

from collections.abc import Callable
from inspect import signature
from typing import Any

from airflow.sdk import DAG, DeadlineAlert

from ratchet.errors import SpecError
from ratchet.spec.pipeline import Pipeline
from ratchet.spec.reference import load


def dag_arguments(spec: Pipeline) -> dict[str, Any]:
    """Return the DAG's arguments except `default_args`. Raises SpecError for an invalid reference."""
    arguments = {name: value for name, value in spec.airflow.given.items() if name != "default_args"}
    # Clearing a run replays it, which with its original bundle version would undo later corrections.
    use_latest = arguments.pop("rerun_with_latest_version", None) is not False
    if "rerun_with_latest_version" in signature(DAG).parameters:  # Airflow 3.3 and later
        arguments["rerun_with_latest_version"] = use_latest
    return {name: _resolve(value, name, f"airflow.{name}") for name, value in arguments.items()}


def task_arguments(spec: Pipeline) -> dict[str, Any]:
    """Return the arguments common to all tasks. Raises SpecError for an invalid reference."""
    args = spec.airflow.default_args
    return {
        "owner": args.owner,
        "retries": args.retries,
        "retry_delay": args.retry_delay,
        # When worker slots are scarce, prepared transactions commit before new ones begin.
        "weight_rule": "upstream",
        **{name: _resolve(value, name, f"airflow.default_args.{name}") for name, value in args.given.items()},
    }


def fault(spec: Pipeline) -> str | None:
    """Return the first problem with the spec's Airflow arguments or `on_halt` callbacks, or None."""
    try:
        dag_arguments(spec)
        task_arguments(spec)
        for name in spec.on_halt:
            load_callable(name, "on_halt")
    except SpecError as error:
        return str(error)
    return None


def load_callable(reference: str, field: str) -> Callable[[Any], object]:
    """Import the callable that a spec field refers to. Raises SpecError if it is missing or not callable."""
    loaded = load(reference, field)
    if not callable(loaded):
        raise SpecError(f"Pipeline.{field}: {reference!r} is a {type(loaded).__name__}, which cannot be called")
    return loaded


def _resolve(value: Any, name: str, field: str) -> Any:
    if name == "deadline":
        return [_load_deadline(reference, field) for reference in value]
    return [load_callable(reference, field) for reference in value] if name.endswith("_callback") else value


def _load_deadline(reference: str, field: str) -> DeadlineAlert:
    loaded = load(reference, field)
    if not isinstance(loaded, DeadlineAlert):
        raise SpecError(f"Pipeline.{field}: {reference!r} is a {type(loaded).__name__}, not a DeadlineAlert")
    return loaded
