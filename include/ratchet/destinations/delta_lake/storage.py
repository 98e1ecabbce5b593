"""Storage locations and options for delta-rs."""

from __future__ import annotations

from dataclasses import dataclass, field

from ratchet.destinations.storage.store import CONNECT_SECONDS, RETRIES, RETRY_SECONDS, SECONDS, ObjectStore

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
        location, options = store.location, {**store.options, **_LIMITS}
        if location.scheme != "s3":
            # delta-rs recognizes the hosts of Azure's public cloud only, so the account is left to the options.
            return cls(f"{location.scheme}://{location.bucket}/{location.prefix}", options)
        # The environment must not enable unsafe renames: conditional requests decide between concurrent writers.
        return cls(store.url, options | {"AWS_S3_ALLOW_UNSAFE_RENAME": "false"})
