"""Selects the spec warnings that `validate`, `migrate`, `preview`, `doctor` and the DAG's documentation show."""

from __future__ import annotations

from ratchet.operate.project.replay_limits import replay_warnings
from ratchet.operate.project.spec_warnings import warnings_of
from ratchet.spec.pipeline import Pipeline


def pipeline_warnings(spec: Pipeline) -> list[str]:
    """Return the distinct warnings about a pipeline, without its name. Each states a problem and then a remedy."""
    messages = [*(message for branch in spec.branches for message in warnings_of(branch)), *replay_warnings(spec)]
    return list(dict.fromkeys(message.removeprefix(f"{spec.name}: ") for message in messages))
