"""Lets a pipeline keep loading the undeclared key fields that it committed before they were rejected.

The ledger does not know which fields those were. A migration marks every pipeline that is old enough, and
`operate.migration.key_inspection` then reads its keys from Kafka.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from sqlalchemy import Connection, select

from ratchet.ledger.schema import pipelines
from ratchet.ledger.work import ExemptKeyFields, counted
from ratchet.spec.key_rule import DIGEST_PREFIX, checked_sources, declared_fields, digest, exempt_in
from ratchet.spec.pipeline import Pipeline
from ratchet.spec.quoting import python_literal

STRICT_DECODER = 4
"""The decoder version that introduced the rule, and had no exemptions."""


@dataclass(frozen=True)
class Exemption:
    """The contents of `pipelines.key_exemption`."""

    until: int
    """The last transaction that was loaded without checking its keys."""
    fields: Mapping[str, Sequence[str]] | None = None
    """The undeclared fields by topic, as digests in a private pipeline. None until the keys are inspected."""
    declared: Sequence[str] = ()
    """The key fields that the spec declared at the inspection."""


def read(conn: Connection, pipeline: str) -> Exemption | None:
    stored = conn.execute(select(pipelines.c.key_exemption).where(pipelines.c.pipeline == pipeline)).scalar()
    return Exemption(**stored) if stored else None


def exempt_fields(conn: Connection, spec: Pipeline, txid: int | None = None) -> ExemptKeyFields:
    """Return the undeclared key fields that a transaction may have. Without `txid`, it is the next one."""
    sources = checked_sources(spec)
    if not sources or (exemption := read(conn, spec.name)) is None:
        return {}
    # A sink with a shorter key could merge rows that used to be separate.
    if txid is not None and txid <= exemption.until and declared_fields(*sources).issuperset(exemption.declared):
        return None
    # A spec that ignores key fields was written for the rule.
    if exemption.fields is None and any(source.ignored_key_fields for source in sources):
        return {}
    return exemption.fields


def warning(conn: Connection, spec: Pipeline) -> str | None:
    """Describe the exempt fields that the spec neither declares nor ignores."""
    exempt = exempt_fields(conn, spec)
    if exempt is None:
        return (
            "undeclared fields of the Kafka key are loaded as in earlier releases, and could merge different rows. "
            "The next run, or `ratchet migrate` with access to Kafka, checks whether there are any"
        )
    remaining: set[str] = set()
    for source in checked_sources(spec):
        declared = declared_fields(source)
        known = declared.union(source.ignored_key_fields)
        parents = {name.rsplit(".", depth)[0] for name in declared for depth in range(name.count(".") + 1)}
        names = exempt_in(source, exempt) - known - parents - set(map(digest, known | parents))
        remaining |= {name for name in names if not name.startswith(tuple(f"{each}." for each in known))}
    if not remaining:
        return None
    is_hidden = spec.private or any(name.startswith(DIGEST_PREFIX) for name in remaining)
    ignored = remaining.union(*(source.ignored_key_fields for source in checked_sources(spec)))
    literal = "…" if is_hidden else f"[{', '.join(map(python_literal, sorted(ignored)))}]"
    return (
        f"the Kafka key has {counted(len(remaining), 'undeclared field')}, which could merge different rows. If the "
        f"declared columns are unique, set Topic(ignored_key_fields={literal}); otherwise load a new sink with the "
        "whole key"
    )
