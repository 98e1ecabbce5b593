"""Selects the spec warnings that `validate`, `migrate`, `preview`, `doctor` and the DAG's documentation show."""

from __future__ import annotations

from collections.abc import Iterable
from functools import cached_property

from ratchet.operate.project.replay_limits import replay_warnings
from ratchet.operate.project.spec_warnings import changelog_warnings, warnings_of
from ratchet.sinks.accumulate import Accumulate
from ratchet.spec.loading import read_specs
from ratchet.spec.pipeline import Pipeline


class PipelineWarnings:
    """The warnings about a project's pipelines. Finding them imports no transform and contacts no server.

    Without `project`, the project's specs are read if a warning depends on them.
    """

    def __init__(self, project: Iterable[Pipeline] | None = None):
        self._project = project

    def of(self, spec: Pipeline) -> list[str]:
        """Return the distinct warnings about a pipeline, without its name. Each states a problem and then a remedy."""
        publishers = self._publishers if any(isinstance(sink, Accumulate) for sink in spec.sinks) else ()
        messages: list[str] = []
        for branch in spec.branches:
            messages += [*warnings_of(branch), *changelog_warnings(branch, publishers)]
        messages += replay_warnings(spec)
        return list(dict.fromkeys(message.removeprefix(f"{spec.name}: ") for message in messages))

    @cached_property
    def _publishers(self) -> list[Pipeline]:
        """The pipelines that write to Kafka."""
        project = read_specs()[0].values() if self._project is None else self._project
        return [spec for spec in project if any(each.is_log for sink in spec.sinks for each in sink.destinations)]
