"""A registry connection's certificates, proxy and Authorization header reach the server."""

import ssl
import subprocess
from base64 import b64encode
from uuid import uuid4

import pytest
from structlog.testing import capture_logs

from ratchet.errors import RatchetError
from ratchet.formats.registry import client
from ratchet.formats.registry.login import request_options
from ratchet.values.endpoint import Endpoint

from .test_registry import SCHEMA, answering, hurried  # noqa: F401


def fetch(url, **extra):
    client._known.clear()
    return client.Registry("c", Endpoint(url, extra=extra)).schema(1).text


def test_mutual_tls(tmp_path):
    certificate, key, both = (tmp_path / name for name in ("cert.pem", "key.pem", "both.pem"))
    command = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=registry -addext subjectAltName=IP:127.0.0.1"
    subprocess.run([*command.split(), "-out", certificate, "-keyout", key], check=True, capture_output=True)
    both.write_text(certificate.read_text() + key.read_text())
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(both)
    context.load_verify_locations(certificate)
    context.verify_mode = ssl.CERT_REQUIRED
    with answering(SCHEMA) as server:
        accept = server.get_request
        server.get_request = lambda: (context.wrap_socket(accept()[0], server_side=True), ("127.0.0.1", 0))
        url = server.endpoint.url.replace("http", "https")
        assert fetch(url, verify=str(certificate), cert=str(both)) == SCHEMA[1]["schema"]
        assert fetch(url, ca=str(certificate), cert=[str(certificate), str(key)]) == SCHEMA[1]["schema"]
        for untrusted in ({"verify": False}, {"ca": ""}):
            with pytest.raises(RatchetError, match="TLS connection"):
                fetch(url, cert=str(both), **untrusted)


def test_proxy_and_header():
    header = f"Basic {b64encode(b'ann:pass').decode()}"
    with answering(SCHEMA) as proxy, answering(SCHEMA) as registry:
        fetch(registry.endpoint.url, proxies={"http": proxy.endpoint.url}, Authorization=header)
    assert (proxy.requests, registry.requests) == ([(f"{registry.endpoint.url}/schemas/ids/1", header)], [])


@pytest.mark.parametrize("proxy", ["http://ann:canary@127.0.0.1:port", "http://ann:canary/@127.0.0.1:1"])
def test_an_invalid_proxy_is_reported_without_its_password(proxy):
    with capture_logs() as logged:
        request_options(f"connection {uuid4()}", Endpoint("http://127.0.0.1:1", extra={"proxies": {"http": proxy}}))
    assert "'proxies'" in str(logged) and "canary" not in str(logged)
