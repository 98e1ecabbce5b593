"""A GSSAPI mechanism for kafka-python with credentials per connection; its own uses only the process's default."""

from __future__ import annotations

from collections.abc import Generator
from contextlib import contextmanager
from importlib import import_module
from threading import Lock
from typing import Any

from kafka.net.sasl import register_sasl_mechanism
from kafka.net.sasl.gssapi import SaslMechanismGSSAPI

from ratchet import extras, patches
from ratchet.errors import BrokerUnreachable, SettingsError
from ratchet.source.kerberos import SERVICE, KerberosLogin

_KDC_UNREACHABLE, _TICKET_EXPIRED = 0x96C73A9C, 0x96C73A20
"""The minor status codes KRB5_KDC_UNREACH and KRB5KRB_AP_ERR_TKT_EXPIRED."""
_lock = Lock()
"""A renewal replaces the contents of the ticket cache, which all threads share."""


def kerberos_settings(login: KerberosLogin) -> dict[str, object]:
    """Return kafka-python's arguments for the login."""
    patches.require_state(SaslMechanismGSSAPI, "_is_done", "_is_authenticated", "_client_ctx", "_next_token", "auth_id")
    register_sasl_mechanism("GSSAPI", _Mechanism, overwrite=True)
    # kafka-python rejects unknown arguments, but passes this one to the mechanism unchanged.
    return {"sasl_mechanism": "GSSAPI", "sasl_kerberos_name": login}


class _Mechanism(SaslMechanismGSSAPI):
    """Behaves like its base class for the process's other users of kafka-python."""

    def __init__(self, **config: Any):
        login = config.get("sasl_kerberos_name")
        if not isinstance(login, KerberosLogin):
            super().__init__(**config)
            return
        extras.require("kerberos", "A Kafka connection with sasl.mechanism=GSSAPI")
        self._is_done = self._is_authenticated = False
        self.auth_id = ""
        with _lock, _translating_errors(login, config["host"]):
            self._client_ctx = _security_context(login, config["host"])
            self._next_token = self._client_ctx.step(None)


def _security_context(login: KerberosLogin, host: str) -> Any:
    gssapi = import_module("gssapi")
    if login.keytab:
        # libkrb5 would report an unreadable keytab only as missing credentials.
        open(login.keytab.removeprefix("FILE:"), "rb").close()
        # libkrb5 fills the cache from the keytab, and again after half of the ticket's lifetime.
        store = {"client_keytab": login.keytab, "ccache": f"MEMORY:ratchet {login.principal} {login.keytab}"}
    else:
        store = {"ccache": login.ticket_cache} if login.ticket_cache else None
    client = gssapi.Name(login.principal, gssapi.NameType.kerberos_principal) if login.principal else None
    credentials = gssapi.Credentials(name=client, usage="initiate", mechs=[gssapi.MechType.kerberos], store=store)
    broker = gssapi.Name(f"{login.service}@{host}", gssapi.NameType.hostbased_service)
    return gssapi.SecurityContext(name=broker, creds=credentials, usage="initiate")


@contextmanager
def _translating_errors(login: KerberosLogin, host: str) -> Generator[None]:
    try:
        errors = import_module("gssapi.exceptions")
    except ImportError as error:
        raise SettingsError(
            f"cannot load the Kerberos library: {error}. Install it on every Airflow and Spark host "
            "(Debian: apt-get install libgssapi-krb5-2)."
        ) from error
    problem = f"cannot get a Kerberos ticket for {login.service}/{host} as {login.principal or 'the default principal'}"
    try:
        yield
    except OSError as error:
        raise SettingsError(f"{problem}: {error}. Make the keytab readable on every Airflow and Spark host.") from error
    except errors.GSSError as error:
        is_expired = error.min_code == _TICKET_EXPIRED or isinstance(error, errors.ExpiredCredentialsError)
        if error.min_code == _KDC_UNREACHABLE or (is_expired and login.keytab):
            raise BrokerUnreachable(
                f"{problem}: {error}. Check that the KDC in krb5.conf is running and accepts the keytab."
            ) from error
        remedy = (
            f"Check the keytab {login.keytab}" if login.keytab else "Set a keytab or run kinit, and check the cache"
        )
        raise SettingsError(f"{problem}: {error}. {remedy}, the principal, {SERVICE} and krb5.conf.") from error
