"""TLS for Kafka connections, with certificates and keys from PEM files, inline PEM text or PKCS12 stores."""

from __future__ import annotations

import re
import secrets
import socket
import ssl
import tempfile
import textwrap
from collections.abc import Generator, Mapping
from contextlib import contextmanager
from functools import lru_cache
from pathlib import Path
from typing import TYPE_CHECKING, Any

from ratchet.errors import SettingsError

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes

TRUSTSTORE, CA_TEXT = "ssl.truststore.location", "ssl.truststore.certificates"
KEYSTORE, KEY_TEXT, CHAIN_TEXT = "ssl.keystore.location", "ssl.keystore.key", "ssl.keystore.certificate.chain"
KEY_FILE, CHAIN_FILE = "ssl.key.location", "ssl.certificate.location"
"""librdkafka's properties, for which the Java client has no equivalent."""
_KEY_PASSWORD, _HOST_CHECK = "ssl.key.password", "ssl.endpoint.identification.algorithm"
_STORES = {"truststore": (CA_TEXT,), "keystore": (KEY_TEXT, CHAIN_TEXT, KEY_FILE, CHAIN_FILE)}
"""The properties that can replace each store's file."""
PROPERTIES = frozenset(
    {_KEY_PASSWORD, _HOST_CHECK, "ssl.protocol", "ssl.enabled.protocols"}.union(
        *_STORES.values(), (f"ssl.{store}.{field}" for store in _STORES for field in ("location", "type", "password"))
    )
)
VERSIONS = {"TLSv1.2": ssl.TLSVersion.TLSv1_2, "TLSv1.3": ssl.TLSVersion.TLSv1_3}
_JKS_MAGIC = b"\xfe\xed\xfe\xed"
_CONVERT = "keytool -importkeystore -srckeystore FILE -destkeystore FILE.p12 -deststoretype PKCS12"


def tls_settings(properties: Mapping[str, str]) -> dict[str, object]:
    """Return kafka-python's TLS arguments without reading any file. Raises SettingsError for invalid properties."""
    uses_tls = properties.get("security.protocol", "").endswith("SSL")
    for store, alternatives in _STORES.items():
        is_pkcs12, location = _is_pkcs12(properties, store), f"ssl.{store}.location"
        for name in (name for name in alternatives if name in properties):
            if location in properties:
                raise SettingsError(f"Kafka property {name} conflicts with {location}. Set only one of them.")
            if not uses_tls:
                raise SettingsError(f"Kafka property {name} requires security.protocol=SSL or SASL_SSL")
        if is_pkcs12 and not uses_tls:
            raise SettingsError(f"Kafka property {location} requires security.protocol=SSL or SASL_SSL")
        if f"ssl.{store}.password" in properties and not is_pkcs12:
            raise SettingsError(
                f"Kafka property ssl.{store}.password requires a PKCS12 file in {location}. Remove it; the password "
                f"of a PEM key belongs in {_KEY_PASSWORD}."
            )
    keys, chains = ({*names} & properties.keys() for names in ((KEY_FILE, KEY_TEXT), (CHAIN_FILE, CHAIN_TEXT)))
    if (keys or chains) and not len(keys) == len(chains) == 1:
        raise SettingsError(
            f"A Kafka client certificate needs one key and one chain. Set either {KEY_FILE} or {KEY_TEXT} "
            f"(ssl.key.pem), and either {CHAIN_FILE} or {CHAIN_TEXT} (ssl.certificate.pem)."
        )
    return {"ssl_context": ReloadingContext(properties)} if uses_tls else {}


def needs_cryptography(properties: Mapping[str, str]) -> bool:
    """Return whether a key or store must be converted, because the ssl module reads keys only from PEM files."""
    return KEY_TEXT in properties or CHAIN_TEXT in properties or any(_is_pkcs12(properties, store) for store in _STORES)


def certificate_rejection(error: BaseException) -> str | None:
    """Describe a broker's alert about the client certificate. With TLS 1.3, it arrives after the handshake."""
    alert = re.search(r"ALERT_(\w*CERTIFICATE\w*|UNKNOWN_CA)", str(error))
    return alert and f"the broker requires a trusted, unexpired client certificate ({alert[1]})"


class ReloadingContext:
    """Takes the place of an SSLContext. It reads the files for each connection, so renewed certificates apply."""

    def __init__(self, properties: Mapping[str, str]):
        self._properties = properties
        enabled = properties.get("ssl.enabled.protocols") or ",".join(VERSIONS)
        self._versions = [version for name, version in VERSIONS.items() if name in enabled]
        if not self._versions:
            raise SettingsError("Kafka property ssl.enabled.protocols must include TLSv1.2 or TLSv1.3")
        if properties.get("ssl.protocol") == "TLSv1.2":
            del self._versions[1:]

    def wrap_socket(self, sock: socket.socket, **options: Any) -> ssl.SSLSocket:
        """Like SSLContext's method. Closes the socket and raises SettingsError if a certificate or key is unusable."""
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.minimum_version, context.maximum_version = self._versions[0], self._versions[-1]
        context.check_hostname = bool(self._properties.get(_HOST_CHECK, "https"))
        try:
            with self._loading("truststore"):
                self._load_authorities(context)
            with self._loading("keystore"):
                self._load_identity(context)
        except SettingsError:
            sock.close()
            raise
        return context.wrap_socket(sock, **options)

    def _load_authorities(self, context: ssl.SSLContext) -> None:
        if CA_TEXT in self._properties:
            context.load_verify_locations(cadata=_rewrap(self._properties[CA_TEXT]))
        elif _is_pkcs12(self._properties, "truststore"):
            context.load_verify_locations(cadata=self._read_store("truststore")[1].decode())
        elif self._properties.get(TRUSTSTORE):
            context.load_verify_locations(self._properties[TRUSTSTORE])
        else:
            context.load_default_certs()

    def _load_identity(self, context: ssl.SSLContext) -> None:
        properties = self._properties
        # With None as the password, OpenSSL would prompt for one.
        password = properties.get(_KEY_PASSWORD, "")
        if _is_pkcs12(properties, "keystore"):
            _load_from_memory(context, *self._read_store("keystore"))
        elif KEY_TEXT in properties or CHAIN_TEXT in properties:
            key, chain = (
                _rewrap(properties[text]).encode() if text in properties else Path(properties[file]).read_bytes()
                for text, file in ((KEY_TEXT, KEY_FILE), (CHAIN_TEXT, CHAIN_FILE))
            )
            _load_from_memory(context, _parse_key(key, password), chain)
        elif CHAIN_FILE in properties:
            context.load_cert_chain(properties[CHAIN_FILE], properties[KEY_FILE], password)
        elif properties.get(KEYSTORE):
            context.load_cert_chain(properties[KEYSTORE], password=password)

    def _read_store(self, store: str) -> tuple[PrivateKeyTypes | None, bytes]:
        data = Path(self._properties[f"ssl.{store}.location"]).read_bytes()
        if data.startswith(_JKS_MAGIC):
            raise SettingsError(f"Kafka property ssl.{store}.location names a JKS file. Convert it with `{_CONVERT}`.")
        return _parse_pkcs12(data, self._properties.get(f"ssl.{store}.password", ""))

    @contextmanager
    def _loading(self, store: str) -> Generator[None]:
        try:
            yield
        except (OSError, ValueError, TypeError) as error:
            sources = " and ".join(
                # A key may have been pasted in place of its path.
                f"{name} ({value})" if name.endswith(".location") and "-----" not in value else name
                for name, value in self._properties.items()
                if name in (f"ssl.{store}.location", *_STORES[store])
            )
            checks = "the format"
            if _is_pkcs12(self._properties, store):
                checks += f" and ssl.{store}.password"
            elif store == "keystore":
                checks += f" and {_KEY_PASSWORD}"
            raise SettingsError(
                f"cannot load Kafka property {sources}: {getattr(error, 'strerror', None) or error}. Check {checks}. "
                "Files must be readable on every Airflow and Spark host."
            ) from None


def _is_pkcs12(properties: Mapping[str, str], store: str) -> bool:
    """Return whether the store is a PKCS12 file. librdkafka has no type property, so a password also implies one."""
    declared = properties.get(f"ssl.{store}.type")
    if declared is not None and declared.upper() not in ("PEM", "PKCS12"):
        raise SettingsError(
            f"Kafka property ssl.{store}.type={declared} is not supported. Use PEM or PKCS12; `{_CONVERT}` converts "
            "a JKS file."
        )
    if f"ssl.{store}.location" not in properties:
        return False
    if declared is None and f"ssl.{store}.password" not in properties:
        raise SettingsError(f"Kafka property ssl.{store}.location requires ssl.{store}.type=PEM or PKCS12")
    return declared is None or declared.upper() == "PKCS12"


def _rewrap(pem: str) -> str:
    """Restore the line breaks that OpenSSL needs. Java accepts PEM text on one line."""
    return re.sub(
        r"\s*(-----BEGIN [A-Z ]+-----)([A-Za-z0-9+/=\s]+)(-----END [A-Z ]+-----)",
        lambda block: f"\n{block[1]}\n{textwrap.fill(''.join(block[2].split()), 64)}\n{block[3]}\n",
        pem,
    )


@lru_cache(16)
def _parse_key(pem: bytes, password: str) -> PrivateKeyTypes:
    from cryptography.hazmat.primitives.serialization import load_pem_private_key

    return load_pem_private_key(pem, password.encode() or None)


@lru_cache(16)
def _parse_pkcs12(data: bytes, password: str) -> tuple[PrivateKeyTypes | None, bytes]:
    """Return a store's key, and its certificates as PEM, starting with that of the key."""
    from cryptography.hazmat.primitives.serialization import Encoding, pkcs12

    key, certificate, others = pkcs12.load_key_and_certificates(data, password.encode() or None)
    return key, b"".join(each.public_bytes(Encoding.PEM) for each in (certificate, *others) if each)


def _load_from_memory(context: ssl.SSLContext, key: PrivateKeyTypes | None, chain: bytes) -> None:
    """Pass a key to OpenSSL through a temporary file, encrypted with a password that is never stored."""
    from cryptography import x509
    from cryptography.hazmat.primitives.serialization import BestAvailableEncryption, Encoding, PrivateFormat

    if key is None:
        raise ValueError("the store has no private key")
    password = secrets.token_hex().encode()
    with tempfile.NamedTemporaryFile(prefix="ratchet-tls-") as file:
        file.write(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, BestAvailableEncryption(password)))
        # The chain's text may also hold the unencrypted key.
        file.writelines(each.public_bytes(Encoding.PEM) for each in x509.load_pem_x509_certificates(chain))
        file.flush()
        context.load_cert_chain(file.name, password=password)
