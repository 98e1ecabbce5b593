"""A location in an object store, with the options that open it.

Option names are those of the Rust library object_store, on which delta-rs and obstore are built.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import timedelta
from typing import TYPE_CHECKING, Any, cast
from uuid import uuid4

from ratchet.destinations.storage import azure, gcs, s3
from ratchet.destinations.storage.locations import Location
from ratchet.errors import DestinationRefused

if TYPE_CHECKING:
    from obstore.store import AzureStore, GCSStore, S3Store

SECONDS, CONNECT_SECONDS = 30, 5
"""The request and connect timeouts."""
RETRIES, RETRY_SECONDS = 10, 30
"""The retry limits, which report an outage within about a minute."""
_OPTIONS_AT = {"s3": s3.options_at, "abfss": azure.options_at, "gs": gcs.options_at}


@dataclass(frozen=True)
class ObjectStore:
    """A location and its options. The repr omits the options, which include secrets."""

    location: Location
    options: Mapping[str, str] = field(repr=False)

    @classmethod
    def at(cls, name: str, by: str) -> ObjectStore:
        """Build a store from a destination's name and the result of its `resolve_connection`.

        Raises SettingsError if the connection does not fit the location, or the environment would change its login.
        """
        location = Location.parse(name)
        return cls(location, _OPTIONS_AT[location.scheme](location, json.loads(by)))

    def connected(self) -> S3Store | AzureStore | GCSStore:
        """Return an obstore client for the location."""
        from obstore.store import AzureStore, GCSStore, S3Store

        client = {"s3": S3Store, "abfss": AzureStore, "gs": GCSStore}[self.location.scheme]
        config = dict(self.options)
        options: Any = {"timeout": f"{SECONDS}s", "connect_timeout": f"{CONNECT_SECONDS}s"}
        if ca_file := config.pop(s3.CA_FILE, None):
            options["root_certificate"] = s3.read_ca_file(ca_file)
        if "google_allow_http" in config:
            # For this store, obstore lets the client options replace those in the config.
            options["allow_http"] = config.pop("google_allow_http")
        return client(
            self.location.bucket,
            prefix=self.location.prefix,
            # The keys are checked when they are used.
            config=cast("Any", config),
            client_options=options,
            retry_config={"max_retries": RETRIES, "retry_timeout": timedelta(seconds=RETRY_SECONDS)},
        )

    def supports_conditional_put(self) -> bool:
        """Test whether the store honors conditional puts, by creating and deleting an empty object.

        This cannot show whether concurrent puts are handled correctly. obstore's errors propagate.
        """
        import obstore
        from obstore.exceptions import AlreadyExistsError, BaseError

        store, key = self.connected(), f"_ratchet/{uuid4().hex}"
        try:
            obstore.put(store, key, b"", mode="create")
            obstore.put(store, key, b"", mode="create")
            supported = False
        except AlreadyExistsError:
            supported = True
        # The object is empty, and the user may lack permission to delete it.
        with suppress(BaseError):
            obstore.delete(store, key)
        return supported

    def unconditional(self, where: str) -> DestinationRefused:
        """Return the error for a store that fails `supports_conditional_put`."""
        header = "x-goog-if-generation-match" if self.location.scheme == "gs" else "If-None-Match"
        return DestinationRefused(
            f"{where}: the store ignores {header} and overwrote an existing object, so one of two concurrent "
            "commits would be lost; nothing was sent. Use a store that supports conditional writes."
        )

    @property
    def url(self) -> str:
        return self.location.url


def erasure_advice(name: str) -> str:
    """Return the advice about the copies of deleted files that a store keeps."""
    if name.startswith(("abfss://", "gs://")):
        return "Also expire the store's old object versions and snapshots, and let its soft delete period pass."
    return s3.VERSIONING_ADVICE
