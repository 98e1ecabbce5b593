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
_NOTE = re.compile(
    r"(^|[^a-z])(owners?|team|contact|notes?|comments?|description|docs?|runbook|"
    r"(rotated|created|updated|expires|managed|approved)(.?(at|on|by))?|rotation(.?(days|date))?|expiry(.?date)?)$",
    re.IGNORECASE,
)
"""The ends of names that describe a login instead of configuring it, such as `secret_owner`."""


def reject_unused(where: str, extra: Mapping[str, object], used: Collection[str], remedy: str) -> None:
    """Raise SettingsError if an enabled setting outside `used` is named like one for authentication or encryption."""
    for name, value in extra.items():
        is_enabled = value not in (None, "", {}) and str(value).lower() != "false"
        if name not in used and is_enabled and _LOGIN.search(name) and not _NOTE.search(name):
            raise SettingsError(f"{where}: {name!r} in its extra affects the login but is not supported. {remedy}")
