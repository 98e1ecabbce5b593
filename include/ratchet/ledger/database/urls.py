"""Converts libpq's connection URLs to SQLAlchemy's, which list several hosts in another way."""

from __future__ import annotations

import re

from psycopg import ProgrammingError
from psycopg.conninfo import conninfo_to_dict
from sqlalchemy import URL, make_url

_PARTS = re.compile(r"(?P<login>[\w+]+://(?:[^:/]*(?::[^@]*)?@)?+)(?P<hosts>[^/?]*)(?P<rest>.*)", re.DOTALL)
_SHARED_PORT = re.compile(r"[^:\[]*(:\d*)?")
"""SQLAlchemy reads `a,b:6432` as two hosts with that port, which is how an Airflow connection lists them."""


def parse_url(text: str) -> URL:
    """Parse a URL, which may list hosts as in `postgresql://a:5432,b:5432/db`.

    Raises ValueError or SQLAlchemy's ArgumentError if it is invalid. The message may contain a password.
    """
    parts = _PARTS.fullmatch(text)
    if parts and "," in parts["hosts"] and not _SHARED_PORT.fullmatch(parts["hosts"]):
        url = make_url(parts["login"] + parts["rest"])
        url = url.set(query={**_hosts_and_ports(parts["hosts"]), **url.query})
    else:
        url = make_url(text)
    hosts, port = url.query.get("host"), url.query.get("port")
    if isinstance(hosts, str) and isinstance(port, str) and "," not in port:
        # libpq applies a single port to all hosts.
        url = url.update_query_dict({"port": ",".join([port] * len(hosts.split(",")))})
    return url


def display_url(url: URL) -> str:
    """Return the URL for a message, without its password, and without parameters other than a list of hosts."""
    text = url.set(drivername="postgresql", query={}).render_as_string(hide_password=True)
    hosts = url.query.get("host")
    return f"{text}?host={hosts}" if isinstance(hosts, str) and "," in hosts else text


def _hosts_and_ports(hosts: str) -> dict[str, str]:
    try:
        parameters = {name: str(value) for name, value in conninfo_to_dict(f"postgresql://{hosts}").items()}
    except ProgrammingError as error:
        raise ValueError(str(error)) from None
    # In `a,b:5432,5433`, libpq would take the last port for a host.
    if any(not host or host.isdigit() for host in parameters.get("host", "").split(",")):
        raise ValueError("each port needs a host")
    return parameters
