"""A consumer group as a starting position."""

from __future__ import annotations

from pydantic import Field

from ratchet.spec.declaration import Declaration


class ConsumerGroup(Declaration, frozen=True):
    """A value for `begin` that continues from the committed offsets of a stopped consumer group."""

    name: str = Field(kw_only=False, min_length=1)
    """The group id, which is `connect-NAME` by default for a Kafka Connect sink. ratchet never changes the group."""
