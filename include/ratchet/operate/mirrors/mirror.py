"""A mirrored table, and the wording of its differences from the source."""

from __future__ import annotations

from dataclasses import dataclass

from ratchet.operate.mirrors.difference import DifferenceCause, SourceDifference
from ratchet.protocol.mirror_state import MirrorState
from ratchet.spec.pipeline import Pipeline
from ratchet.spec.source import Topic

SNAPSHOT = "snapshot the source table with the connector's `execute-snapshot` signal"


@dataclass(frozen=True)
class Mirror(MirrorState):
    spec: Pipeline
    source: Topic
    topic: str

    @property
    def migrate(self) -> str:
        return f"deploy the spec and run `ratchet migrate {self.spec.name}`"

    @property
    def reload(self) -> tuple[str, ...]:
        """The steps that replace the table with a new copy."""
        start = 'give the sink a new name and set `begin="unread"` in its route\'s Topic', self.migrate
        if not (self.spec.routes or self.spec.transform or self.source.is_several):
            start = "move source and sinks into `routes=[Route(…)]`", *start
        elif not self.spec.routes:
            start = (
                'give the pipeline and its sinks new names and set `begin="latest"` in the Topic',
                "deploy the spec, migrate the new pipeline and let it run once",
            )
        return *start, SNAPSHOT, "move readers to the new table"

    def difference(
        self, cause: DifferenceCause, problem: str, *steps: str, note: str = "", is_certain: bool = False
    ) -> SourceDifference:
        remedy = "; ".join(steps)
        remedy = f"{remedy[0].upper()}{remedy[1:]}.{note and f' {note}.'}"
        return SourceDifference(self.sink.name, self.topic, cause, problem, remedy, is_certain)
