"""The differences between MariaDB and MySQL. The server's version decides, not the connection's type."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import TYPE_CHECKING, Literal

if TYPE_CHECKING:
    import sqlalchemy as sa

_OLDEST_MYSQL = 8, 0, 17
"""The first version with a binary collation that does not pad."""
_OTHER_ENGINES = re.compile("tidb|vitess|planetscale|oceanbase", re.IGNORECASE)
"""Servers that use MySQL's protocol, but have their own transactions and limits."""


@dataclass(frozen=True)
class Flavor:
    """A kind of server."""

    name: str
    format: Literal["mariadb", "mysql"]
    collation: str
    """Under other collations, strings that differ in case or trailing spaces are equal."""
    statement_timeout: str
    """The session variable that limits the duration of a query."""
    idle_timeout: str
    """The session variable that ends the transaction of a silent client."""
    max_key_columns: int
    text_bytes: int
    """The space in a row that CREATE TABLE assumes for a text or binary column."""
    uuid_bytes: int


MARIADB = Flavor(
    name="MariaDB",
    format="mariadb",
    collation="utf8mb4_nopad_bin",
    statement_timeout="max_statement_time",
    idle_timeout="idle_transaction_timeout",
    max_key_columns=32,
    text_bytes=21,
    uuid_bytes=145,
)
MYSQL = Flavor(
    name="MySQL",
    format="mysql",
    collation="utf8mb4_0900_bin",
    statement_timeout="max_execution_time",
    idle_timeout="wait_timeout",
    max_key_columns=16,
    text_bytes=41,
    uuid_bytes=41,
)
FLAVORS = MARIADB, MYSQL


def flavor_of(conn: sa.Connection) -> Flavor:
    """Identify the server. Raises ValueError if it is not supported."""
    version: str = conn.exec_driver_sql("select version()").scalar_one()
    if "mariadb" in version.lower():
        return MARIADB
    if (conn.dialect.server_version_info or ()) < _OLDEST_MYSQL or _OTHER_ENGINES.search(version):
        raise ValueError(f"SqlTable needs MariaDB, or MySQL 8.0.17 or later, but the server is {version}")
    return MYSQL
