"""One broker with a listener for each kind of login, and the connection extras that use them."""

import base64
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from ratchet.dev.stack import Stack, prerequisites
from ratchet.dev.stack.ports import HOST, Ports
from ratchet.dev.stack.server import Server
from ratchet.dev.stack.supervisor import Supervisor
from ratchet.source.config import configured
from ratchet.source.kerberos import MODULE
from tests.kafka.endpoint import AUDIENCE, Identity
from tests.kafka.security import certificates

from .kdc import REALM, Kdc

SECRET = "s3cret-5e1d"
CALLBACK = f"{__package__}.callbacks.token"
SESSION_SECONDS = 3
"""The broker ends OAuth and Kerberos sessions after this time."""
LISTENERS = {"tls": "SSL", "sasl": "SASL_SSL", "kerberos": "SASL_PLAINTEXT", "cloud": "SASL_SSL"}
LOGINS = ["callback", "single_quotes", "pem_pair", "inline_pem", "pkcs12", "keytab", "keytab_jaas"]
_JAVA = "org.apache.kafka.common.security"


class Cluster:
    plain: dict[str, str]
    """The properties of a listener without a login."""

    def __init__(self, home: Path):
        self.home, self.files = home, certificates(home / "certificates")
        ports = Ports(home / "ports.json", print)
        self.ports = {name: ports.get(name) for name in LISTENERS}
        self.kdc = Kdc(home / "kdc", ports.get("kdc"))
        self.identity = Identity(home / "keys.json", {"ann": SECRET})
        self._keytab = self.kdc.add("ann")
        self._make_client_certificates()

    def at(self, listener: str) -> dict[str, str]:
        host = "localhost" if listener == "kerberos" else HOST
        return {"bootstrap.servers": f"{host}:{self.ports[listener]}", "security.protocol": LISTENERS[listener]}

    def extra(self, login: str) -> dict[str, str]:
        """Return a login as a user writes it in a connection."""
        files = self.files
        ca_file, ca_text = {"ssl.ca.location": f"{files}/authority.pem"}, (files / "authority.pem").read_text()
        oauth = {**ca_file, "sasl.mechanisms": "OAUTHBEARER"}
        return {
            "callback": {
                **self.at("sasl"),
                **oauth,
                "oauth_cb": CALLBACK,
                "sasl.oauthbearer.config": f"{self.identity.url} {SECRET}",
            },
            "cloud": {**self.at("cloud"), **oauth},
            "single_quotes": {
                **self.at("sasl"),
                "ssl.ca.pem": ca_text,
                "sasl.mechanism": "PLAIN",
                "sasl.jaas.config": f"{_JAVA}.plain.PlainLoginModule required username='ann' password='{SECRET}//+=';",
            },
            "pem_pair": {
                **self.at("tls"),
                **ca_file,
                "ssl.certificate.location": f"{files}/chain.pem",
                "ssl.key.location": f"{files}/encrypted.key",
                "ssl.key.password": SECRET,
            },
            "inline_pem": {
                **self.at("tls"),
                "ssl.truststore.certificates": ca_text.replace("\n", " "),
                "ssl.certificate.pem": (files / "chain.pem").read_text().replace("\n", " "),
                "ssl.key.pem": (files / "client.key").read_text(),
                "ssl.enabled.protocols": "TLSv1.2",
            },
            "pkcs12": {
                **self.at("tls"),
                "ssl.truststore.type": "PKCS12",
                "ssl.truststore.location": f"{files}/trust.p12",
                "ssl.truststore.password": SECRET,
                "ssl.keystore.location": f"{files}/client.p12",
                "ssl.keystore.password": SECRET,
            },
            "keytab": {**self.at("kerberos"), "sasl.kerberos.keytab": self._keytab, "sasl.kerberos.principal": "ann"},
            "keytab_jaas": {
                **self.at("kerberos"),
                "sasl.mechanism": "GSSAPI",
                "sasl.jaas.config": _keytab_login(self._keytab, "ann"),
            },
        }[login]

    def properties(self, login: str, changes: dict[str, str] | None = None) -> dict[str, str]:
        return configured(self.extra(login) | (changes or {})).properties

    def leaks(self, text: str) -> list[str]:
        """Return the surroundings of each password, private key or token in `text`."""
        key_line = (self.files / "client.key").read_text().splitlines()[2]
        token_header = base64.b64encode(b'{"alg":"RS256",').decode()
        positions = (text.find(secret) for secret in ("s3cret", key_line, token_header))
        return [text[max(0, at - 200) : at + 50] for at in positions if at >= 0]

    def configure(self, broker: Server) -> None:
        """Add the listeners to the embedded broker's configuration file, which keeps secrets out of its arguments."""
        config, keys = Path(broker.command[-1]), self.identity.keys.as_uri()
        settings = dict(line.split("=", 1) for line in config.read_text().splitlines())
        for name, protocol in LISTENERS.items():
            settings["listeners"] += f",{name}://{HOST}:{self.ports[name]}"
            settings["advertised.listeners"] += f",{name}://{self.at(name)['bootstrap.servers']}"
            settings["listener.security.protocol.map"] += f",{name}:{protocol}"
        oauth = f"{_JAVA}.oauthbearer.OAuthBearer"
        by_listener = {
            "tls.ssl.client.auth": "required",
            "sasl.sasl.enabled.mechanisms": "PLAIN,OAUTHBEARER",
            "sasl.plain.sasl.jaas.config": f'{_JAVA}.plain.PlainLoginModule required user_ann="{SECRET}//+=";',
            "sasl.oauthbearer.sasl.jaas.config": f"{oauth}LoginModule required;",
            "sasl.oauthbearer.sasl.server.callback.handler.class": f"{oauth}ValidatorCallbackHandler",
            "sasl.oauthbearer.sasl.oauthbearer.jwks.endpoint.url": keys,
            "sasl.oauthbearer.sasl.oauthbearer.expected.audience": AUDIENCE,
            "sasl.oauthbearer.sasl.oauthbearer.clock.skew.seconds": 0,
            "sasl.oauthbearer.connections.max.reauth.ms": SESSION_SECONDS * 1000,
            "kerberos.gssapi.sasl.jaas.config": _keytab_login(self.kdc.add("kafka/localhost"), "kafka/localhost"),
            "kerberos.gssapi.connections.max.reauth.ms": SESSION_SECONDS * 1000,
            "cloud.sasl.enabled.mechanisms": "OAUTHBEARER",
            "cloud.oauthbearer.sasl.jaas.config": f"{oauth}LoginModule required;",
            "cloud.oauthbearer.sasl.server.callback.handler.class": "RecordingValidator",
        }
        settings |= {f"listener.name.{name}": value for name, value in by_listener.items()}
        for store, file in (("keystore", "identity.pem"), ("truststore", "authority.pem")):
            settings |= {f"ssl.{store}.type": "PEM", f"ssl.{store}.location": self.files / file}
        config.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
        classpath = broker.command.index("-cp") + 1
        options = f"-proc:none --release 17 -cp {broker.command[classpath]} -d {self.home}"
        self._run("javac", f"{options} {Path(__file__).with_name('RecordingValidator.java')}")
        broker.command[classpath] += f":{self.home}"
        broker.command[1:1] = [
            f"-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={keys}",
            f"-Dtokens={self.home}/tokens",
            self.kdc.java_option,
        ]

    def _make_client_certificates(self) -> None:
        """Sign the client's certificate with an intermediate CA, so that the broker needs the whole chain."""
        for name, issuer in (("middle", "authority"), ("client", "middle")):
            request = f"req -x509 -newkey rsa:2048 -noenc -days 2 -subj /CN={name} -keyout {name}.key -out {name}.pem"
            self._run("openssl", f"{request} -CA {issuer}.pem -CAkey {issuer}.key")
        chain = "".join((self.files / name).read_text() for name in ("client.pem", "middle.pem"))
        (self.files / "chain.pem").write_text(chain)
        self._run("openssl", "req -new -key client.key -subj /CN=client -out request")
        self._run("openssl", "x509 -req -in request -CA authority.pem -CAkey authority.key -days -1 -out expired.pem")
        self._run("openssl", f"pkcs8 -topk8 -in client.key -out encrypted.key -passout pass:{SECRET}")
        self._run("openssl", f"pkcs12 -export -in chain.pem -inkey client.key -out client.p12 -passout pass:{SECRET}")
        for file, kind in (("trust.p12", "PKCS12"), ("trust.jks", "JKS")):
            options = (
                f"-importcert -noprompt -file authority.pem -keystore {file} -storetype {kind} -storepass {SECRET}"
            )
            self._run(prerequisites.java().with_name("keytool"), options)

    def _run(self, program: str | Path, arguments: str) -> None:
        result = subprocess.run([program, *arguments.split()], cwd=self.files, capture_output=True, text=True)
        assert result.returncode == 0, result.stderr


@contextmanager
def running(home: Path) -> Iterator[Cluster]:
    home.mkdir()
    cluster, supervisor = Cluster(home), Supervisor(home / "processes.json", print)
    try:
        supervisor.start([cluster.kdc.server])
        with cluster.identity, Stack(home / "broker", {"kafka"}, alter=cluster.configure) as stack:
            cluster.plain = stack.kafka
            yield cluster
    finally:
        supervisor.stop()


def _keytab_login(keytab: str, name: str) -> str:
    options = f'useKeyTab=true storeKey=true keyTab="{keytab}" principal="{name}@{REALM}" serviceName=kafka'
    return f"{MODULE} required {options};"
