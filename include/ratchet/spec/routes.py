"""Routes, with which one pipeline reads topics of different formats into different sinks."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence
from typing import Annotated, Literal

from pydantic import Field, InstanceOf, SerializeAsAny, field_validator

from ratchet.spec.declaration import Declaration
from ratchet.spec.limits import Limits
from ratchet.spec.parts import DeclaredSink
from ratchet.spec.source import DeclaredFormat, Topic

FUNCTION = re.compile(r"[A-Za-z_][\w.]*:[A-Za-z_]\w*")
_SHARED_SETTINGS = ("compacted", "reader", "join")


class Route(Declaration, frozen=True):
    """One topic of a pipeline, and the sinks that it feeds."""

    source: Topic = Field(kw_only=False)
    """A single topic. All routes must have the same `compacted`, `reader` and `join`, and they share the
    largest `batch_bytes` limit."""
    transform: str | None = None
    """A function over Arrow tables, as `module:function`. Without one, columns are matched by name."""
    sinks: Annotated[list[SerializeAsAny[InstanceOf[DeclaredSink]]], Field(min_length=1)]
    """The tables that this topic fills. A sink belongs to only one route."""

    @field_validator("source")
    @classmethod
    def _check_source(cls, source: Topic) -> Topic:
        if source.is_several:
            raise ValueError(
                "a route reads one topic. Generate a route for each with `ratchet init --pattern`, or merge topics of "
                "one format in a pipeline with source="
            )
        return source

    @field_validator("transform", mode="before")
    @classmethod
    def _check_transform(cls, transform: object) -> object:
        if transform is None or (isinstance(transform, str) and FUNCTION.fullmatch(transform)):
            return transform
        raise ValueError(
            'expected "module:function" for a function that takes a pyarrow.Table. For Sql(…), read the topic in a '
            "pipeline with source="
        )


class RoutedFormat(DeclaredFormat, frozen=True):
    """The format of a combined source. It has no columns or decoder, because each route decodes its own topic."""

    kind: Literal["routes"] = "routes"  # pyright: ignore[reportIncompatibleVariableOverride]: frozen
    columns: str = Field(default="", kw_only=False)
    topics: tuple[Topic, ...] = Field(exclude=True, repr=False)

    @property
    def one_row(self) -> bool:
        return False

    @property
    def connections(self) -> tuple[str, ...]:
        return tuple(dict.fromkeys(name for topic in self.topics for name in topic.connections))

    @property
    def corrected_in(self) -> int:
        return max(topic.corrected_in for topic in self.topics)


def check_routes(routes: list[Route]) -> list[Route]:
    """Raise ValueError unless the routes' topics can be planned and read together."""
    for name, count in Counter(route.source.title for route in routes).items():
        if count > 1:
            raise ValueError(f"topic {name!r} has {count} routes. List all of its sinks in one route")
    for route in routes:
        for setting in _SHARED_SETTINGS:
            if getattr(route.source, setting) != getattr(routes[0].source, setting):
                raise ValueError(
                    f"topics {routes[0].source.title!r} and {route.source.title!r} differ in {setting}. Use the same "
                    "value in every route, or a separate pipeline for each value"
                )
    return routes


def differ_in_begin(routes: Sequence[Route]) -> bool:
    return any(route.source.begin != routes[0].source.begin for route in routes)


def combined_source(routes: Sequence[Route]) -> Topic:
    """Return the source from which a pipeline with these routes plans its transactions.

    It subscribes by pattern, so that a topic can appear later: a connector creates none for an empty table.
    """
    topics = tuple(route.source for route in routes)
    names = tuple(topic.title for topic in topics)
    return Topic.model_construct(
        name=names,
        pattern="|".join(map(re.escape, names)),
        value=RoutedFormat(topics=topics),
        begin="earliest" if differ_in_begin(routes) else topics[0].begin,
        limits=Limits(batch_bytes=max(topic.limits.batch_bytes for topic in topics)),
        **{setting: getattr(topics[0], setting) for setting in _SHARED_SETTINGS},
    )
