"""An MIT Kerberos KDC on the loopback."""

import os
import shutil
import socket
import subprocess
from pathlib import Path

import pytest

from ratchet.dev.stack.ports import HOST
from ratchet.dev.stack.server import Server

REALM = "RATCHET.TEST"
CONFIG = """
[libdefaults]
default_realm = {realm}
dns_lookup_kdc = false
dns_lookup_realm = false
dns_canonicalize_hostname = false
qualify_shortname = ""
rdns = false
udp_preference_limit = 1
clockskew = 30
[realms]
{realm} = {{
  kdc = {address}
  kdc_listen = {address}
  kdc_tcp_listen = {address}
  database_name = {home}/principals
  key_stash_file = {home}/stash
}}
[logging]
default = FILE:{home}/requests.log
"""


class Kdc:
    def __init__(self, home: Path, port: int):
        home.mkdir()
        self.home, self.port, self.config = home, port, home / "krb5.conf"
        self.config.write_text(CONFIG.format(realm=REALM, address=f"{HOST}:{port}", home=home))
        self.env = {
            "KRB5_CONFIG": str(self.config),
            "KRB5_KDC_PROFILE": str(self.config),
            "KRB5CCNAME": f"FILE:{home}/default-cache",
            "KRB5_CLIENT_KTNAME": f"FILE:{home}/default-keytab",
        }
        self.java_option = f"-Djava.security.krb5.conf={self.config}"
        self.run("kdb5_util", "create", "-s", "-P", "master")
        self.server = Server("kdc", [_program("krb5kdc"), "-n"], home / "kdc.log", self._is_ready, self.env)

    def run(self, program: str, *arguments: str) -> None:
        subprocess.run([_program(program), *arguments], env=os.environ | self.env, check=True, capture_output=True)

    def add(self, name: str, ticket_seconds: int = 3600) -> str:
        """Create a principal and return the path of its keytab."""
        self.run("kadmin.local", "addprinc", "-randkey", "-maxlife", f"{ticket_seconds}s", name)
        return self.rotate(name)

    def rotate(self, name: str) -> str:
        """Replace a principal's keys and its keytab."""
        keytab = self.home / f"{name.partition('/')[0]}.keytab"
        keytab.unlink(missing_ok=True)
        self.run("kadmin.local", "ktadd", "-k", str(keytab), name)
        return str(keytab)

    def logins(self, name: str) -> int:
        """Count the initial tickets issued to a principal."""
        lines = (self.home / "requests.log").read_text().splitlines()
        return sum("AS_REQ" in line and "ISSUE" in line and f" {name}@" in line for line in lines)

    def _is_ready(self) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex((HOST, self.port)) == 0


def _program(name: str) -> str:
    path = shutil.which(name, path=f"{os.environ['PATH']}:/usr/sbin")
    return path or pytest.fail(f"{name} is missing; Debian: apt-get install krb5-kdc krb5-admin-server")
