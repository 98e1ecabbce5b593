"""Generates a spec with one route per topic, for `ratchet init --pattern`."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Sequence
from itertools import chain, count
from os.path import commonprefix

from ratchet.errors import SettingsError
from ratchet.operate.project.rendering import Call, render
from ratchet.operate.project.sampling import Suggestion
from ratchet.operate.project.scaffold import COMMON_SETTINGS, STANDARD_IMPORTS, Draft
from ratchet.spec.declaration import LONGEST_ENDING, LONGEST_NAME
from ratchet.spec.quoting import printable

_INDENT = " " * 8


def table_for(schema: str, topic: str, topics: Sequence[str], taken: Collection[str]) -> str:
    """Name a topic's table after what follows the dotted prefix that all topics share."""
    name = re.sub("[^a-z0-9]", "_", topic[commonprefix(topics).rfind(".") + 1 :].lower())
    name = f"{schema}.{name if name[:1].isalpha() else f't_{name}'}"
    suffixes = chain([""], (f"_{number}" for number in count(2)))
    candidates = (name[: LONGEST_NAME - LONGEST_ENDING - len(suffix)] + suffix for suffix in suffixes)
    return next(each for each in candidates if each not in taken)


def draft_route(pipeline: str, topic: str, table: str, inferred: Suggestion) -> Draft:
    """Draft an Upsert for change events, and otherwise an Append. Raises SettingsError for an unusable sample."""
    if inferred.columns is None:
        raise SettingsError(" ".join(inferred.notes) or "Its values are not JSON objects. Write its route by hand.")
    is_cdc = inferred.format == "Debezium"
    if is_cdc and inferred.key is None:
        raise SettingsError(
            "Its change events have no Kafka key. Set the connector's message.key.columns, and snapshot the table "
            "into an empty topic."
        )
    return Draft(
        pipeline,
        topic,
        inferred.columns,
        "upsert" if is_cdc else "append",
        inferred.key,
        format=inferred.format,
        format_arguments=inferred.arguments,
        notes=inferred.notes,
        has_kafka_key=True,
        table=table,
    )


def import_line(drafts: Sequence[Draft]) -> str:
    return f"from ratchet import {', '.join(sorted({'Route'}.union(*(draft.imports() for draft in drafts))))}"


def route_lines(drafts: Sequence[Draft], shared_notes: Collection[str] = ()) -> Iterator[str]:
    for draft in drafts:
        yield from (f"{_INDENT}# {printable(note)}" for note in draft.notes if note not in shared_notes)
        yield from render(Call("Route", [draft.topic_call()], {"sinks": [draft.sink_call()]}), _INDENT)


def spec_module(drafts: Sequence[Draft], notes: Sequence[str]) -> str:
    """Return the source code of the spec. A note that applies to every route appears once."""
    shared = [note for note in drafts[0].notes if all(note in draft.notes for draft in drafts)]
    lines = [
        *STANDARD_IMPORTS,
        import_line(drafts),
        "",
        *(f"# {printable(note)}" for note in (*notes, *shared)),
        "PIPELINE = Pipeline(",
        *render(drafts[0].name, "    ", "name="),
        "    routes=[",
        *route_lines(drafts, shared),
        "    ],",
        '    on_bad_row="dead_letter",',
        *COMMON_SETTINGS,
        ")",
    ]
    return "\n".join(lines) + "\n"
