"""Parses the Kerberos properties of a Kafka connection."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from ratchet.errors import SettingsError
from ratchet.source import jaas

MODULE = "com.sun.security.auth.module.Krb5LoginModule"
SERVICE = "sasl.kerberos.service.name"
_OPTIONS = {"useKeyTab", "keyTab", "useTicketCache", "ticketCache", "principal", "serviceName"}
_JVM_OPTIONS = {"storeKey", "doNotPrompt", "refreshKrb5Config", "debug", "client"}
"""Options that affect neither the identity nor the source of its credentials."""


@dataclass(frozen=True)
class KerberosLogin:
    """A client's identity. Without a keytab, its tickets come from `ticket_cache` or the host's default cache."""

    service: str
    principal: str | None = None
    keytab: str | None = None
    ticket_cache: str | None = None


def login_of(properties: Mapping[str, str]) -> KerberosLogin | None:
    """Return the login, or None if the connection does not use Kerberos. Raises SettingsError if it is invalid."""
    uses_sasl = properties.get("security.protocol", "").startswith("SASL_")
    if not uses_sasl or properties.get("sasl.mechanism", "GSSAPI") != "GSSAPI":
        return None
    config = properties.get(jaas.PROPERTY, f"{MODULE} required useTicketCache=true;")
    options = jaas.parse_options(config)
    uses_keytab, uses_cache = (options.get(name, "").lower() == "true" for name in ("useKeyTab", "useTicketCache"))
    principal, keytab = options.get("principal"), options.get("keyTab")
    if "Krb5LoginModule" not in config or not (principal and keytab if uses_keytab else uses_cache and not keytab):
        raise SettingsError(
            f"Kafka property {jaas.PROPERTY} is invalid for sasl.mechanism=GSSAPI, which is the default. Set another "
            f'mechanism, or write {MODULE} required useKeyTab=true keyTab="…" principal="…";'
        )
    jaas.reject_options(config, options.keys() - _OPTIONS - _JVM_OPTIONS)
    service = properties.get(SERVICE, options.get("serviceName", "kafka"))
    if options.get("serviceName", service) != service:
        raise SettingsError(f"Kafka property {SERVICE} conflicts with serviceName in {jaas.PROPERTY}. Remove one.")
    return KerberosLogin(service, principal, keytab, options.get("ticketCache"))
