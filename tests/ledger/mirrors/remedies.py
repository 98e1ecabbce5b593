"""Applies the remedies that `ratchet status` prints to a spec, knowing nothing but their text."""

import json
import re
from dataclasses import dataclass, field, replace

from ratchet import Pipeline, Route
from ratchet.errors import Refused, UnappliedChange
from ratchet.spec.columns import parse_columns
from ratchet.testing import Sandbox


def changed(declaration, **fields):
    """Declare something again with other fields, so that it is validated."""
    return type(declaration)(**{name: getattr(declaration, name) for name in declaration.model_fields_set} | fields)


def edited(columns, name, edit):
    return ", ".join(str(edit(each) if each.name == name else each) for each in parse_columns(columns))


@dataclass
class Remedies:
    """The edited spec, and the topics whose source tables need an action."""

    spec: Pipeline
    migrate: bool = False
    snapshots: set[str] = field(default_factory=set)
    full_identity: set[str] = field(default_factory=set)

    def follow(self, output):
        for topic, remedy in re.findall(r"DIFFERS? FROM SOURCE: sink \S+ \(topic (\S+)\): .*?\. (.*)", output):
            for step in remedy.partition(". ")[0].split("; "):
                routes = [self._step(each, step) if each.source.name == topic else each for each in self.spec.routes]
                if step.lower().startswith("move source and sinks into"):
                    routes = [Route(self.spec.source, sinks=self.spec.sinks)]
                kept = self.spec.model_fields_set - {"source", "sinks", "routes"}
                self.spec = Pipeline(routes=routes, **{name: getattr(self.spec, name) for name in kept})
        return self

    def _step(self, route, step):
        topic, key, value, (sink,) = route.source, route.source.key, route.source.value, route.sinks
        code = [each.replace('\\"', '"') for each in re.findall("`(.*?)`", step)]
        match step.lower().rstrip(".").split():
            case ["give", "the", "sink", "a", "new", "name", *_]:
                sink = changed(sink, name=f"{sink.name}_2")
                topic = changed(topic, begin=json.loads(code[0].removeprefix("begin=")))
            case ["add", *_]:
                value = changed(value, columns=f"{value.columns}, {code[0]}")
                sink = changed(sink, columns=f"{sink.columns}, {code[1]}")
            case ["declare", "the", "column", *_]:
                (column,) = parse_columns(code[0])
                value = changed(value, columns=edited(value.columns, column.name, lambda _: column))
            case ["change", "the", "type", *_]:
                (column,) = parse_columns(code[0])
                edit = column.name, lambda old: replace(old, type=column.type)
                key, value = (changed(each, columns=edited(each.columns, *edit)) for each in (key, value))
                sink = changed(sink, key=edited(sink.key, *edit), columns=edited(sink.columns, *edit))
            case ["set", "`replica", "identity", "full`", *_]:
                self.full_identity.add(topic.name)
            case ["set", *_]:
                value = changed(value, scales=json.loads(code[0].removeprefix("scales=")))
            case ["deploy", *_]:
                self.migrate |= code == [f"ratchet migrate {self.spec.name}"]
            case [*_, "`execute-snapshot`", "signal"]:
                self.snapshots.add(topic.name)
            case words:
                assert words[:2] == ["move", "readers"], f"unknown step: {step}"
        return Route(changed(topic, key=key, value=value), sinks=[sink])


class AcceptingSandbox(Sandbox):
    """Commits without the changes that cannot be applied, as an operator does with `ratchet accept-loss`."""

    def commit(self, records=()):
        try:
            return super().commit(records)
        except (Refused, UnappliedChange):
            self.accept_loss()
            return super().commit()
