"""Converts the `google_cloud_platform` connection of Airflow's Google provider to store options.

delta-rs accepts no access token for Google Cloud Storage, so the logins that only the provider can perform, such as
impersonation, are rejected.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from ratchet.destinations.connections import ConnectionFields, Connections, ConnectionType
from ratchet.destinations.storage.locations import Location
from ratchet.destinations.storage.settings import endpoint_url, reject_variables, supported_extra, text_setting
from ratchet.errors import SettingsError

_CONNECTION = ConnectionType(
    name="google_cloud_platform",
    role="store",
    subject="Google Cloud Storage",
    airflow_example="""--conn-extra '{"key_path": "/path/to/key.json"}' (no extra for default credentials)""",
    json_example='{"url": "", "extra": {"key_path": "/path/to/key.json"}}',
)
_KEYS = "keyfile_dict", "key_path"
_DEFAULTS = {"is_anonymous": False, "scope": "https://www.googleapis.com/auth/cloud-platform"}
"""Settings that are supported only with the provider's default value."""
_UNUSED = "project", "num_retries"
"""Settings that do not affect the login. Requests for objects name no project."""
_REMEDY = (
    "Give a service account key in 'keyfile_dict' or 'key_path', or neither to use application default credentials."
)
_KEY = "google_service_account_key"
_VARIABLES = "GOOGLE_BEARER_TOKEN", "GOOGLE_SERVICE_ACCOUNT", "GOOGLE_SERVICE_ACCOUNT_PATH"


def resolve_store(connections: Connections, connection: str) -> str:
    """Return the store options of a `google_cloud_platform` connection as JSON."""
    return json.dumps(options_of(connections.get(connection, _CONNECTION)))


def options_of(fields: ConnectionFields) -> dict[str, str]:
    """Convert a connection to store options. Raises SettingsError for unsupported settings."""
    where = fields.label
    extra = supported_extra(fields, (*_KEYS, *_DEFAULTS, *_UNUSED), _REMEDY)
    for name, default in _DEFAULTS.items():
        if extra.get(name, default) != default:
            raise SettingsError(f"{where}: {name!r} in its extra supports only {json.dumps(default)}. Remove it.")
    if fields.login or fields.password:
        raise SettingsError(f"{where}: its login and password are not used. {_REMEDY}")
    endpoint = endpoint_url(where, fields.host) or "https://storage.googleapis.com"
    key = _service_account_key(where, extra)
    return {
        **({_KEY: key} if key else {}),
        "google_base_url": endpoint,
        "google_allow_http": str(endpoint.startswith("http://")).lower(),
        "google_skip_signature": "false",
    }


def options_at(location: Location, options: dict[str, str]) -> dict[str, str]:
    """Return the result of `options_of`. Raises SettingsError if the environment would replace its key."""
    if _KEY in options:
        reject_variables(location.url, _VARIABLES)
    return options


def _service_account_key(where: str, extra: Mapping[str, Any]) -> str | None:
    """Return the key as JSON. A file is read here, so that Spark's executors do not need it."""
    names = [name for name in _KEYS if name in extra]
    if not names:
        return None
    if len(names) > 1:
        raise SettingsError(f"{where} has two logins, 'keyfile_dict' and 'key_path'. Remove one of them.")
    path = text_setting(where, extra, "key_path")
    try:
        key = Path(path).read_text() if path else extra["keyfile_dict"]
        key = json.loads(key) if isinstance(key, str) else key
    except OSError as error:
        # The message omits the path, which may be a misplaced key.
        raise SettingsError(
            f"{where}: the file in 'key_path' cannot be read: {error.strerror}. Provide it on this machine, or put the "
            "key in 'keyfile_dict'."
        ) from None
    except ValueError:
        key = None
    required = "client_email", "private_key", "private_key_id"
    if not isinstance(key, dict) or not all(isinstance(key.get(name), str) for name in required):
        raise SettingsError(f"{where}: {names[0]!r} in its extra is not a service account key in JSON. {_REMEDY}")
    return json.dumps(key)
