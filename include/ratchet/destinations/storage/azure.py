"""Converts the `wasb` and `adls` connections of Airflow's Azure provider to store options.

The provider's hooks return clients of the Azure SDK, which delta-rs cannot use. Given the settings themselves, delta-rs
and obstore request and renew their own tokens.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from typing import Any
from urllib.parse import urlsplit

from ratchet.destinations.connections import GENERIC, ConnectionFields, Connections, ConnectionType
from ratchet.destinations.storage.locations import Location
from ratchet.destinations.storage.settings import (
    endpoint_url,
    object_setting,
    reject_variables,
    supported_extra,
    text_setting,
)
from ratchet.errors import SettingsError

_CONNECTION = ConnectionType(
    name="wasb",
    role="store",
    subject="Azure Storage",
    airflow_example="--conn-login ACCOUNT --conn-password ACCOUNT_KEY",
    json_example='{"url": "", "login": "ACCOUNT", "password": "ACCOUNT_KEY"}',
    any_type=True,
)
_SECRETS = "connection_string", "account_key", "shared_access_key", "sas_token"
_IDENTITY = {"managed_identity_client_id": "azure_client_id", "workload_identity_tenant_id": "azure_tenant_id"}
_EXTRAS = *_SECRETS, *_IDENTITY, "tenant_id", "client_secret_auth_config", "account_url"
_STRING_PARTS = (
    "AccountName",
    "AccountKey",
    "SharedAccessSignature",
    "BlobEndpoint",
    "DefaultEndpointsProtocol",
    "EndpointSuffix",
)
_OTHER_SERVICES = "QueueEndpoint", "TableEndpoint", "FileEndpoint"
_ACCOUNT, _ENDPOINT, _KEY = "azure_storage_account_name", "azure_storage_endpoint", "azure_storage_account_key"
_LOGIN_TYPE = "azure_credential_type"
"""Makes obstore ignore the environment's logins. delta-rs lacks the option, but ignores most of them by itself."""
_KEY_VARIABLES = "AZURE_STORAGE_ACCOUNT_KEY", "AZURE_STORAGE_ACCESS_KEY", "AZURE_STORAGE_MASTER_KEY"
_TOKEN_VARIABLES = (
    "AZURE_STORAGE_TOKEN",
    "AZURE_STORAGE_SAS_KEY",
    "AZURE_STORAGE_SAS_TOKEN",
    "AZURE_CLIENT_SECRET",
    "AZURE_STORAGE_CLIENT_SECRET",
    "AZURE_OBJECT_ID",
    "AZURE_MSI_RESOURCE_ID",
    "AZURE_USE_AZURE_CLI",
)
_ACCOUNT_HOST = re.compile(r"https?://([a-z0-9]+)\.(?:privatelink\.)?blob\.core\.")
_BASE64 = re.compile(r"([A-Za-z0-9+/]{4})+([A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?")


def resolve_store(connections: Connections, connection: str) -> str:
    """Return the store options of a `wasb` or `adls` connection as JSON."""
    return json.dumps(options_of(connections.get(connection, _CONNECTION)))


def options_of(fields: ConnectionFields) -> dict[str, str]:
    """Convert a connection to store options. Without a login, the environment's login or identity applies.

    Raises SettingsError for settings that are unsupported or contradict each other.
    """
    where = fields.label
    if fields.kind not in (None, GENERIC, "wasb", "adls"):
        raise SettingsError(
            f"{where} is of type {fields.kind!r}; Azure Storage needs wasb or adls. Recreate it with --conn-type wasb "
            f"{_CONNECTION.airflow_example}"
        )
    extra = supported_extra(fields, _EXTRAS, f"Use only {', '.join(_EXTRAS)}.")
    hosts = fields.host, text_setting(where, extra, "account_url")
    parts = [_login(fields, extra), *(_address(where, host) for host in hosts if host)]
    if fields.login and "tenant_id" not in extra:
        parts.append({_ACCOUNT: fields.login})
    for option, noun in (_ACCOUNT, "storage accounts"), (_ENDPOINT, "endpoints"):
        if len({part[option] for part in parts if option in part}) > 1:
            raise SettingsError(f"{where}: its host, login and extra name different {noun}. Keep only one.")
    return {name: value for part in parts for name, value in part.items()}


def options_at(location: Location, options: dict[str, str]) -> dict[str, str]:
    """Complete the result of `options_of` for a location. Raises SettingsError if it is for another account."""
    account, _, suffix = location.authority.partition("@")[2].partition(".dfs.")
    endpoint = options.get(_ENDPOINT, f"https://{account}.blob.{suffix}")
    host = _ACCOUNT_HOST.match(endpoint)
    if options.get(_ACCOUNT, account) != account or (host and host[1] != account):
        raise SettingsError(
            f"{location.url}: the host, login or extra of its connection names another storage account. Use a "
            f"connection to {account}, or correct the location."
        )
    if _LOGIN_TYPE in options:
        reject_variables(location.url, () if _KEY in options else _KEY_VARIABLES)
    elif options.keys() & _IDENTITY.values():
        reject_variables(location.url, (*_KEY_VARIABLES, *_TOKEN_VARIABLES))
    # All of these are explicit, so that the environment cannot redirect the writes.
    return options | {
        _ACCOUNT: account,
        _ENDPOINT: endpoint,
        "azure_allow_http": str(endpoint.startswith("http://")).lower(),
        "azure_storage_use_emulator": "false",
        "azure_skip_signature": "false",
    }


def _login(fields: ConnectionFields, extra: Mapping[str, Any]) -> dict[str, str]:
    where = fields.label
    secrets = {name: value for name in _SECRETS if (value := text_setting(where, extra, name))}
    if fields.password:
        secrets["password"] = fields.password
    identity = {name: value for name in _IDENTITY if (value := text_setting(where, extra, name))}
    if len(logins := [*secrets, *list(identity)[:1]]) > 1:
        raise SettingsError(f"{where} has two logins, {logins[0]!r} and {logins[1]!r}. Remove one of them.")
    if "tenant_id" in extra or extra.get("client_secret_auth_config"):
        return _service_principal(fields, extra)
    if not secrets:
        return {_IDENTITY[name]: value for name, value in identity.items()}
    name, secret = secrets.popitem()
    return _connection_string(where, secret) if name == "connection_string" else _key_or_token(where, name, secret)


def _service_principal(fields: ConnectionFields, extra: Mapping[str, Any]) -> dict[str, str]:
    where, tenant = fields.label, text_setting(fields.label, extra, "tenant_id")
    if not (tenant and fields.login and fields.password):
        raise SettingsError(
            f"{where}: its service principal is incomplete. Set 'tenant_id' in its extra, the client ID as its login "
            "and the client secret as its password, or remove 'tenant_id' and 'client_secret_auth_config'."
        )
    config = object_setting(where, extra, "client_secret_auth_config")
    if unknown := sorted(config.keys() - {"authority"}):
        raise SettingsError(
            f"{where}: {unknown[0]!r} in 'client_secret_auth_config' is not supported. Keep only 'authority'."
        )
    authority = text_setting(where, config, "authority")
    return {
        _LOGIN_TYPE: "client_secret",
        "azure_tenant_id": tenant,
        "azure_client_id": fields.login,
        "azure_client_secret": fields.password,
        **({"azure_authority_host": _url(where, authority)} if authority else {}),
    }


def _key_or_token(where: str, name: str, secret: str) -> dict[str, str]:
    """Interpret an account key, a SAS token or a SAS URL. Like the Azure SDK, tell them apart by their form."""
    url, _, token = secret.strip().rpartition("?")
    if re.fullmatch(r"(\w+=[^&\s]*&)*sig=[^&\s]+(&\w+=[^&\s]*)*", token):
        return {_LOGIN_TYPE: "sas_token", "azure_storage_sas_key": token, **(_address(where, url) if url else {})}
    if url or not _BASE64.fullmatch(token):
        raise SettingsError(
            f"{where}: its {name!r} is neither an account key nor a SAS token. Copy it again from the storage account, "
            "or set 'tenant_id' in its extra if it is a client secret."
        )
    return {_LOGIN_TYPE: "access_key", _KEY: token}


def _connection_string(where: str, text: str) -> dict[str, str]:
    names = {name.lower(): name for name in (*_STRING_PARTS, *_OTHER_SERVICES)}
    parts: dict[str, str] = {}
    for part in filter(None, map(str.strip, text.split(";"))):
        name, _, value = part.partition("=")
        if name.lower() not in names:
            # A malformed part may be a piece of the key.
            shown = repr(name) if value.strip("=") and name.isalpha() else "a malformed part"
            raise SettingsError(f"{where}: its 'connection_string' has {shown}. Use only {', '.join(_STRING_PARTS)}.")
        parts[names[name.lower()]] = value
    logins = [name for name in ("AccountKey", "SharedAccessSignature") if name in parts]
    if len(logins) != 1:
        raise SettingsError(f"{where}: its 'connection_string' needs either AccountKey or SharedAccessSignature.")
    options = _key_or_token(where, logins[0], parts[logins[0]])
    endpoint = parts.get("BlobEndpoint")
    if account := parts.get("AccountName"):
        options[_ACCOUNT] = account
        protocol, suffix = parts.get("DefaultEndpointsProtocol", "https"), parts.get("EndpointSuffix")
        endpoint = endpoint or f"{protocol}://{account}.blob.{suffix or 'core.windows.net'}"
    if not endpoint:
        raise SettingsError(f"{where}: its 'connection_string' needs AccountName or BlobEndpoint.")
    return options | _address(where, endpoint)


def _address(where: str, host: str) -> dict[str, str]:
    """Interpret an account's name, host name or URL."""
    if host.isalnum():
        return {_ACCOUNT: host}
    # The libraries use the Blob API, which Data Lake Storage accounts serve too.
    endpoint = _url(where, host).replace(".dfs.core.", ".blob.core.", 1)
    if _ACCOUNT_HOST.match(endpoint):
        # The SAS URL of a container includes its name, which the libraries append themselves.
        endpoint = urlsplit(endpoint)._replace(path="").geturl()
    return {_ENDPOINT: endpoint}


def _url(where: str, host: str) -> str:
    return endpoint_url(where, host if "://" in host else f"https://{host}") or ""
