"""Parses and validates the URLs of locations in object stores."""

from __future__ import annotations

import re
from dataclasses import dataclass

from ratchet.spec.destination import ReachedBy

KEY_LIMIT = 1024
"""The longest key that the stores allow, in bytes."""
_KEY_BYTES = 700
"""The longest prefix. The rest of a key is reserved for paths within the table."""
_KEY = re.compile(r"[A-Za-z0-9_.=-]+(/[A-Za-z0-9_.=-]+)*")
"""The characters that all clients encode identically."""


@dataclass(frozen=True)
class _Scheme:
    connection_type: ReachedBy
    example: str
    aliases: tuple[str, ...]
    """Other tools' schemes for the same store. They are rejected, so that a location has one address."""
    authority: str
    """The pattern for the part between the scheme and the prefix."""
    naming_rule: str


_SCHEMES = {
    "s3": _Scheme(
        "aws",
        "s3://bucket/orders",
        ("s3a", "s3n"),
        r"[a-z0-9][a-z0-9.-]{1,61}[a-z0-9]",
        "a valid bucket name. Use 3 to 63 lower-case letters, digits, '.' and '-'",
    ),
    "abfss": _Scheme(
        "wasb",
        "abfss://container@account.dfs.core.windows.net/orders",
        ("abfs", "adl", "az", "azure", "wasb", "wasbs"),
        r"(?![^@]*--)[a-z0-9][a-z0-9-]{1,61}[a-z0-9]@[a-z0-9]{3,24}\.dfs\.core\."
        r"(windows\.net|usgovcloudapi\.net|chinacloudapi\.cn)",
        "a valid container and account. Write container@account.dfs.core.windows.net in lower case, also for Blob "
        "Storage",
    ),
    "gs": _Scheme(
        "google_cloud_platform",
        "gs://bucket/orders",
        ("gcs",),
        r"[a-z0-9][a-z0-9._-]{1,220}[a-z0-9]",
        "a valid bucket name. Use at least 3 lower-case letters, digits, '.', '_' and '-'",
    ),
}
HDFS_SCHEMES = "hdfs", "viewfs", "webhdfs", "swebhdfs"


@dataclass(frozen=True)
class Location:
    """A prefix in a bucket or an Azure container."""

    scheme: str
    authority: str
    prefix: str

    @classmethod
    def parse(cls, name: str) -> Location:
        """Parse a URL, ignoring trailing slashes. Raises ValueError if it is invalid."""
        scheme, _, rest = name.partition("://")
        authority, _, prefix = rest.partition("/")
        prefix = prefix.rstrip("/")
        is_azure = scheme.lower() in ("abfss", *_SCHEMES["abfss"].aliases)
        if re.search(r"(?i)\?.*(sig|token|key)", name) or "@" in (re.sub(r"^[\w$-]+@", "", rest) if is_azure else rest):
            # The message omits the URL, which may contain a password or a signature.
            raise ValueError("an object store location must not contain credentials. Put them in the connection")
        if scheme not in _SCHEMES:
            raise ValueError(f"{name!r}: {_scheme_problem(scheme.lower(), rest)}")
        if not re.fullmatch(_SCHEMES[scheme].authority, authority) or ".." in authority:
            raise ValueError(f"{name!r}: {authority!r} is not {_SCHEMES[scheme].naming_rule}")
        if not prefix:
            whole = "container" if is_azure else "bucket"
            raise ValueError(f"{name!r} is a whole {whole}. Add a prefix, such as {scheme}://{authority}/orders")
        if not _KEY.fullmatch(prefix) or {".", ".."} & set(prefix.split("/")):
            raise ValueError(
                f"{name!r}: the prefix may contain only ASCII letters, digits, '_', '.', '=' and '-' between single "
                "slashes, and no '.' or '..' segment"
            )
        if len(prefix) > _KEY_BYTES:
            raise ValueError(f"the prefix has {len(prefix)} characters, but the limit is {_KEY_BYTES}")
        if is_azure and "./" in f"{prefix}/":
            raise ValueError(f"{name!r}: a directory name in Azure Storage must not end with a dot. Remove the dot")
        return cls(scheme, authority, prefix)

    @property
    def bucket(self) -> str:
        """The name of the bucket or container."""
        return self.authority.partition("@")[0]

    @property
    def url(self) -> str:
        return f"{self.scheme}://{self.authority}/{self.prefix}"


def is_in_store(name: str) -> bool:
    """Whether a destination's name is a URL of any scheme, as opposed to a path."""
    return "://" in name


def is_in_azure(name: str) -> bool:
    return name.startswith("abfss://")


def connection_type(name: str) -> ReachedBy:
    """Return the type of connection that a directory or a valid URL needs."""
    return _SCHEMES[name.partition("://")[0]].connection_type if is_in_store(name) else "path"


def check_connection(name: str, store: str | None) -> None:
    """Raise ValueError if an object store location lacks a connection ID, or a directory has one."""
    if is_in_store(name) and not store:
        raise ValueError(f"store: {name} requires the ID of an Airflow connection of type {connection_type(name)}")
    if not is_in_store(name) and store is not None:
        raise ValueError(f"store: {name} is a directory and needs no connection. Remove store, or use s3://…")


def _scheme_problem(scheme: str, rest: str) -> str:
    for name, known in _SCHEMES.items():
        if scheme in (name, *known.aliases):
            correction = f"; write {name}://{rest}" if re.match(known.authority, rest) else ""
            return f"an object store location must have the form {known.example}{correction}"
    examples = ", ".join(known.example for known in _SCHEMES.values())
    return f"{'HDFS' if scheme in HDFS_SCHEMES else 'this store'} is not supported. Use {examples} or a directory"
