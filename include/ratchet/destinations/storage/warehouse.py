"""Checks the storage of an Iceberg warehouse, which pyiceberg reaches with Arrow or fsspec instead of obstore."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from ratchet.destinations.storage.locations import HDFS_SCHEMES
from ratchet.errors import SettingsError
from ratchet.extras import require
from ratchet.values.ignored_settings import WARNINGS
from ratchet.values.login_settings import Login, ignore

_ARROW, _FSSPEC = "pyiceberg.io.pyarrow.PyArrowFileIO", "pyiceberg.io.fsspec.FsspecFileIO"
_PRINCIPAL = "client-secret", "client-id", "tenant-id"
_AZURE = "account-name", "account-key", "sas-token", *_PRINCIPAL
_GCS = "oauth2.token", "oauth2.token-expires-at", "service.host", "default-bucket-location", "project-id"
_SUPPORTED = {
    ("adls", _FSSPEC): (*_AZURE, "connection-string", "credential", "token", "account-host", "anon"),
    ("adls", _ARROW): (
        *_AZURE,
        *(f"{service}-storage-{part}" for service in ("blob", "dfs") for part in ("authority", "scheme")),
    ),
    ("gcs", _FSSPEC): (
        *_GCS,
        "access",
        "consistency",
        "cache-timeout",
        "requester-pays",
        "session-kwargs",
        "version-aware",
    ),
    ("gcs", _ARROW): _GCS,
}
"""The properties by prefix and FileIO class. pyiceberg ignores all others, and may then use the machine's identity."""
_TUNING = "-size-bytes", ".batch-size"
"""The endings of the Java library's performance settings, which are safe to ignore."""
_DEFAULT_IO = {"adls": _FSSPEC, "gcs": _ARROW}
_AZURE_LOGINS = "connection-string", "account-key", "sas-token", "credential", "token", "client-secret"


def check_properties(where: str, properties: Mapping[str, Any]) -> None:
    """Check the warehouse, and the Azure and Google settings that pyiceberg would ignore."""
    for name in filter(properties.get, properties):
        prefix, _, setting = name.partition(".")
        file_io = properties.get("py-io-impl") or _DEFAULT_IO.get(prefix, "")
        supported = _SUPPORTED.get((prefix, file_io))
        is_account_token = file_io == _FSSPEC and name.startswith("adls.sas-token.")
        if supported and setting not in supported and not is_account_token and not name.endswith(_TUNING):
            own = [each for each in (*_AZURE_LOGINS, "oauth2.token") if each in supported]
            methods = [each for each in own if properties.get(f"{prefix}.{each}")]
            login = Login(methods=methods, encrypted=True, verified=True, uses_cloud_identity=True)
            names = ", ".join(f"{prefix}.{each}" for each in supported)
            remedy = f"With {file_io.rpartition('.')[2]}, use only {names}."
            ignore(where, {name: properties[name]}, login, remedy)
    logins = [f"adls.{name}" for name in _AZURE_LOGINS if properties.get(f"adls.{name}")]
    if len(logins) > 1:
        WARNINGS.add(f"{where} has two logins, {logins[0]!r} and {logins[1]!r}", "Remove one of them.")
    missing = [f"adls.{name}" for name in _PRINCIPAL if not properties.get(f"adls.{name}")]
    names_client = properties.get("adls.client-id") or properties.get("adls.client-secret")
    if missing and names_client and logins in ([], ["adls.client-secret"]):
        raise SettingsError(f"{where}: its service principal is incomplete. Set {missing[0]!r} in its extra.")
    check_location(where, properties.get("warehouse", ""), properties)


def check_location(where: str, location: str, properties: Mapping[str, Any]) -> None:
    """Warn about a warehouse or table on HDFS. Raises SettingsError if it needs an extra that is not installed."""
    scheme = location.partition(":")[0].lower() if ":/" in location else ""
    if scheme in HDFS_SCHEMES:
        WARNINGS.add(
            f"{where}: ratchet is not tested with HDFS", "Prefer a warehouse in an object store or a directory."
        )
    if scheme in ("abfs", "abfss", "wasb", "wasbs") and properties.get("py-io-impl", _FSSPEC) == _FSSPEC:
        require("azure", f"{where}: a warehouse in Azure Storage")
