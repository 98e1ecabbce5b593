"""Checks the login settings that ratchet ignores, in connections whose extra may also serve other programs."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from dataclasses import dataclass

from ratchet.errors import SettingsError
from ratchet.values.ignored_settings import warn_ignored

_LOGIN = re.compile(
    r"auth(?!or(?!i))|bearer|cert(?!ified|ain)|cookie|credential|gss|kerberos|krb|login|passw|profile(?![rd])|"
    r"prox(y|ies)|sasl|secret|ssl(?!ess)|tls|token(?!i[sz][ea])|"
    r"verify|(api|access|private).?key|client.?id|external.?id|identity|keytab|(key|trust)store|"
    r"(^|[^a-z])(ca|iam|role|ssh)($|[^a-z])|^user(name)?$",
    re.IGNORECASE,
)
_NOTE = re.compile(
    r"(^|[^a-z])(owners?|team|contact|notes?|comments?|description|docs?|runbook|"
    r"(rotated|created|updated|expires|managed|approved)(.?(at|on|by))?|rotation(.?(days|date))?|expiry(.?date)?)$",
    re.IGNORECASE,
)
"""The ends of names that describe a login instead of configuring it, such as `secret_owner`."""

# These match a whole name in lower case, with underscores between its words.
_USER = re.compile(r"((db|pg|sasl|plain|session|set)_?)*(user(_?name)?|login|role)")
_CLOUD_IDENTITY = re.compile(
    r"((aws|s3|client|glue|iam|assume)_)*(role(_arn)?|profile_name)|aws_access_key_id|.*impersonat.*"
)
_VERIFICATION = re.compile(
    r"((ssl|tls)_?)*(verify.*|(ca|root)(_?(certs?|file|path|bundle|location))*|trust_?store.*|check_hostname)"
)
_ENCRYPTION = re.compile(r"((use|require|enable|force)_?)?(ssl|tls|ssh)(_?(mode|enabled?|required?|tunnel|conn_id))?")
_METHOD_NAME = re.compile(r"(rest_)?auth(entication)?_(type|method|mechanism|scheme)")
_METHOD_SWITCH = re.compile(r"(use_)?(iam|kerberos|gssapi)(_auth)?")
_CREDENTIAL = re.compile(
    r".*(authorization|auth|bearer|cookie|credentials?|password|secret|token|user_info|jaas_config|keytab|"
    r"(api|access|account|private|secret|ssl|tls)_?key|cert(ificate)?|key_?store|service_account|connection_string)"
    r"(_?(file|path|location|json))?"
)


@dataclass(frozen=True, kw_only=True)
class Login:
    """The login that results from the settings that ratchet applies."""

    user: str | None = None
    methods: Collection[str] = ()
    """The usual names of its authentication method. Empty if the connection has no credentials."""
    encrypted: bool = False
    verified: bool = False
    """Whether TLS, if it is used, checks the server's certificate."""
    uses_cloud_identity: bool = False
    """Whether a cloud role or profile could apply to it."""

    def falls_short_of(self, name: str, value: object) -> bool:
        """Return whether a setting asks for another identity, or for more protection than this login has."""
        name = re.sub(r"[^a-z0-9]+", "_", re.sub(r"(?<=[a-z])(?=[A-Z])", "_", name).lower())
        text = str(value).lower()
        if not is_enabled(value):
            return False
        if _USER.fullmatch(name):
            return str(value) != self.user
        if _VERIFICATION.fullmatch(name):
            return not self.verified
        if _ENCRYPTION.fullmatch(name):
            is_unverified = not self.verified and bool(re.search(r"verify|\bca\b", text))
            return not text.startswith(("allow", "prefer")) and (is_unverified or not self.encrypted)
        if _METHOD_NAME.fullmatch(name):
            return not any(method in text for method in self.methods)
        if _METHOD_SWITCH.fullmatch(name):
            return not any(method in name for method in self.methods)
        if _CLOUD_IDENTITY.fullmatch(name):
            return self.uses_cloud_identity
        return bool(_CREDENTIAL.fullmatch(name)) and not self.methods


def is_enabled(value: object) -> bool:
    """Interpret a switch. A connection in URI form has only strings."""
    return bool(value) and str(value).lower() not in ("false", "0", "no", "off", "none", "disable", "disabled")


def unused(extra: Mapping[str, object], used: Collection[str]) -> dict[str, object]:
    """Return the settings outside `used` that are named like ones for authentication or encryption."""
    return {
        name: value
        for name, value in extra.items()
        if name not in used and value not in (None, "", {}) and _LOGIN.search(name) and not _NOTE.search(name)
    }


def ignore(where: str, settings: Mapping[str, object], login: Login, remedy: str, prefix: str = "") -> None:
    """Warn about settings that are not applied. Raises SettingsError if that makes the login wrong or weaker.

    `prefix` is the path of nested settings in the extra.
    """
    for name, value in settings.items():
        if login.falls_short_of(name, value):
            raise unsupported(where, prefix + name, remedy)
        warn_ignored(where, prefix + name)


def unsupported(where: str, name: str, remedy: str) -> SettingsError:
    return SettingsError(f"{where}: {name!r} in its extra affects the login but is not supported. {remedy}")
