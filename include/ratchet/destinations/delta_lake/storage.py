"""Storage locations and options for delta-rs."""

from __future__ import annotations

from dataclasses import dataclass, field

from ratchet.destinations.storage.s3 import CONNECT_SECONDS, RETRIES, RETRY_SECONDS, SECONDS, ObjectStore

_LIMITS = {
    "timeout": f"{SECONDS}s",
    "connect_timeout": f"{CONNECT_SECONDS}s",
    "max_retries": f"{RETRIES}",
    "retry_timeout": f"{RETRY_SECONDS}s",
    "backoff_config.max_backoff": "5s",
}


@dataclass(frozen=True)
class Storage:
    """A directory or object store location, with its delta-rs options."""

    place: str
    options: dict[str, str] | None = field(default=None, repr=False)

    @classmethod
    def of(cls, name: str, store: ObjectStore | None) -> Storage:
        """Build the storage for a destination's name."""
        if store is None:
            return cls(name)
        # The environment must not enable unsafe renames: conditional requests decide between concurrent writers.
        return cls(store.url, {**store.options, **_LIMITS, "AWS_S3_ALLOW_UNSAFE_RENAME": "false"})
