"""Rejects login settings that would be ignored, in connections whose extra may also serve other programs."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping

from ratchet.errors import SettingsError

_LOGIN = re.compile(
    r"auth(?!or(?!i))|bearer|cert(?!ified|ain)|cookie|credential|gss|kerberos|krb|login|passw|profile(?![rd])|"
    r"prox(y|ies)|sasl|secret|ssl(?!ess)|tls|token(?!i[sz][ea])|"
    r"verify|(api|access|private).?key|client.?id|external.?id|identity|keytab|(key|trust)store|"
    r"(^|[^a-z])(ca|iam|role|ssh)($|[^a-z])|^user(name)?$",
    re.IGNORECASE,
)


def reject_unused(where: str, extra: Mapping[str, object], used: Collection[str], remedy: str) -> None:
    """Raise SettingsError if an enabled setting outside `used` is named like one for authentication or encryption."""
    for name, value in extra.items():
        if name not in used and value not in (None, "", {}) and str(value).lower() != "false" and _LOGIN.search(name):
            raise SettingsError(f"{where}: {name!r} in its extra affects the login but is not supported. {remedy}")
