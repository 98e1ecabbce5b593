"""Writes rows and the commit marker to MySQL or MariaDB in one transaction."""

from __future__ import annotations

from collections.abc import Generator
from contextlib import closing, contextmanager, suppress
from functools import cached_property
from typing import Any

import sqlalchemy as sa
from sqlalchemy import event
from sqlalchemy.dialects.mysql import insert
from sqlalchemy.exc import DBAPIError, InterfaceError

from ratchet.destinations.content import Change, Content, Puts, TrialEnded
from ratchet.destinations.port import Mark, Outside, Owner, Presence, no_answer, no_entry
from ratchet.destinations.reader import Reader
from ratchet.destinations.sql_table import catalog
from ratchet.destinations.sql_table.config import MARKS, Server, SqlTableConfig
from ratchet.destinations.sql_table.flavors import MARIADB, Flavor, flavor_of
from ratchet.destinations.sql_table.types import expression
from ratchet.errors import DestinationRefused, DestinationUnreachable
from ratchet.sinks.types import TXID

_CONNECT_SECONDS = 10
_SILENT_SECONDS = 300
"""How long either side may be silent. The server then releases the marker that a suspended process has locked."""
_LOCK_SECONDS = 2
"""How long ALTER TABLE waits for open transactions. New queries on the table queue behind it meanwhile."""
_SQL_MODE = "STRICT_ALL_TABLES,NO_ZERO_DATE,NO_ZERO_IN_DATE,NO_ENGINE_SUBSTITUTION"
"""Set while connecting, because SQLAlchemy chooses its quote character from the first mode that it sees."""
_PACKET = "select @@max_allowed_packet"
_CIPHER = "show session status like 'Ssl_cipher'"
_CHUNK_ROWS = 5_000
_TRANSIENT = frozenset({1040, 1053, 1158, 1159, 1160, 1161, 1203, 1205, 1213, 1290, 1927, 2002, 2003, 2006, 2013})
"""The codes for lost or exhausted connections, lock conflicts, and a server that is read-only during a failover."""
_TRANSIENT_IN_MYSQL = frozenset({1836, 3032, 3101, 4031})
"""Read-only and offline mode, a conflict in group replication, and the idle timeout. MariaDB reuses such codes."""


class SqlTableClient(Outside):
    """A destination table and its row in the marker table."""

    EXACT_TRIALS = True
    RECORDS_OWNER = True

    def __init__(self, config: SqlTableConfig, owner: Owner, server: Server):
        """The connection is made on first use."""
        self._address, self._owner, self._place, self._server = config.address, owner, config.place(server), server
        self._where = f"{owner}: {config.address}"
        self._is_own_marker = sa.column("name") == self._place[1]
        self._flavor: Flavor | None = None
        self._engines: dict[int | None, sa.Engine] = {}

    def close(self) -> None:
        """Close the connections."""
        for engine in self._engines.values():
            engine.dispose()

    def flavor(self) -> Flavor:
        """Return the kind of server, which the first connection finds out."""
        if self._flavor is None:
            with self._begin(_CONNECT_SECONDS) as conn:
                return self._identify(conn)
        return self._flavor

    def packet_bytes(self) -> int:
        """Return the server's limit for a statement."""
        with self._begin(_CONNECT_SECONDS) as conn:
            return conn.exec_driver_sql(_PACKET).scalar_one()

    def page_bytes(self) -> int:
        """Return InnoDB's page size, which limits a row."""
        with self._begin(_CONNECT_SECONDS) as conn:
            return conn.exec_driver_sql("select @@innodb_page_size").scalar_one()

    def cause_of(self, error: DestinationRefused) -> object:
        return getattr(error.__cause__, "args", ())[:1]

    def mark(self) -> Mark | None:
        with self._begin() as conn:
            return self._read_mark(conn) if catalog.exists(conn, self._marks, self._where) else None

    def start(self, mark: Mark) -> None:
        if self.mark() is None:
            self.restart(None, mark, None)

    def presence(self) -> Presence:
        with self._begin() as conn:
            return catalog.presence(conn, self._table, self._where)

    def apply(self, at: Mark, to: Mark, change: Change | Puts) -> bool:
        if self.mark() != at:
            return False
        table = self._extended(change)
        with self._begin() as conn:
            # A concurrent sender waits here, and then matches no row.
            if not self._move(conn, at, to):
                return False
            if isinstance(change, Change) and change.replaces:
                conn.execute(sa.delete(table).where(table.c._txid == change.txid))
            self._write(conn, table, change)
        return True

    @contextmanager
    def open_reader(self) -> Generator[tuple[Mark | None, Reader] | None]:
        from ratchet.destinations.sql_table.reader import SqlTableReader, begin_snapshot

        with self._begin(None) as conn:
            begin_snapshot(conn, self.flavor())
            yield self._read_mark(conn), SqlTableReader(conn, self._place)

    def restart(self, at: Mark | None, to: Mark, content: Content | None) -> bool:
        with self._begin() as conn:
            catalog.create(conn, self._marks, self._where)
            catalog.create(conn, self._table, self._where)
        table = None if content is None else self._extended(content)
        with self._begin(_SILENT_SECONDS if content is None else None) as conn:
            if not self._move(conn, at, to):
                return False
            if content is not None and table is not None:
                # Rows that users inserted have a null or zero txid, and are kept.
                conn.execute(sa.delete(table).where(table.c._txid > 0))
                self._write(conn, table, content)
        return True

    def counted(self) -> list[tuple[int, int]]:
        column = self._table.c._txid
        with self._begin(None) as conn:
            counts = conn.execute(sa.select(column, sa.func.count()).where(column > 0).group_by(column))
            return [(txid, rows) for txid, rows in counts]

    @cached_property
    def _marks(self) -> sa.Table:
        return catalog.marks_table(self._place[0], self.flavor())

    @cached_property
    def _table(self) -> sa.Table:
        return catalog.rows_table(self._place, self._owner, self._owner.columns, self.flavor())

    def _extended(self, content: Content) -> sa.Table:
        table = catalog.rows_table(self._place, self._owner, content.columns, self.flavor())
        with self._begin() as conn:
            catalog.extend(conn, table, self._owner, self._where)
        return table

    def _read_mark(self, conn: sa.Connection) -> Mark | None:
        row = conn.execute(sa.select(self._marks).where(self._is_own_marker)).one_or_none()
        if row is not None and (row.pipeline, row.sink, row.destination) != tuple(self._ownership.values()):
            raise DestinationRefused(
                f"{self._where} is already the destination {row.destination} of {row.pipeline}: {row.sink}. Use "
                f"another table or, if that sink no longer uses this one, empty it and delete its row from {MARKS}."
            )
        return None if row is None else Mark(row.step, row.token)

    @property
    def _ownership(self) -> dict[str, str]:
        return {"pipeline": self._owner.pipeline, "sink": self._owner.sink, "destination": self._address}

    def _move(self, conn: sa.Connection, at: Mark | None, to: Mark) -> bool:
        """Set the marker if it is `at`, which locks it until the transaction ends."""
        marks, values = self._marks, {"step": to.step, "token": to.token}
        if at is None:
            statement = insert(marks).prefix_with("IGNORE").values(name=self._place[1], **self._ownership, **values)
        else:
            is_at = marks.c.step == at.step, marks.c.token == at.token
            statement = sa.update(marks).where(self._is_own_marker, *is_at).values(values)
        return conn.execute(statement.execution_options(preserve_rowcount=True)).rowcount == 1

    def _write(self, conn: sa.Connection, table: sa.Table, content: Content) -> None:
        """Insert the rows. For a keyed sink, replace or delete the row of each key."""
        names, key = table.columns.keys(), [column.name for column in content.key]
        # The driver gets tuples, which it joins into multi-row statements. Dicts would double the time in Python.
        upsert = str(insert(table).compile(conn))
        if key:
            # For MySQL, SQLAlchemy would use a row alias, with which PyMySQL 1.1 sends one statement per row.
            updated = (conn.dialect.identifier_preparer.quote_identifier(name) for name in names if name not in key)
            upsert += " on duplicate key update " + ", ".join(f"{name} = values({name})" for name in updated)
        delete = str(sa.delete(table).where(*(table.c[name] == sa.bindparam(name) for name in key)).compile(conn))
        txid, key_indexes = names.index(TXID.name), [names.index(name) for name in key]
        _limit_statements(conn)
        with closing(_chunks(content)) as chunks:
            for rows in chunks:
                if deleted := [tuple(row[index] for index in key_indexes) for row in rows if row[txid] is None]:
                    conn.exec_driver_sql(delete, deleted)
                    rows = [row for row in rows if row[txid] is not None]
                if rows:
                    conn.exec_driver_sql(upsert, rows)
        content.end_trial()

    def _engine(self, timeout: int | None) -> sa.Engine:
        if timeout not in self._engines:
            server = self._server
            url = sa.URL.create("mysql+pymysql", server.login, None, server.host, server.port, self._place[0])
            timeouts = {"connect_timeout": _CONNECT_SECONDS, "read_timeout": timeout, "write_timeout": _SILENT_SECONDS}
            # PyMySQL would encode a str as Latin-1.
            password = (server.password or "").encode()
            arguments = {
                "charset": "utf8mb4",
                "password": password,
                "sql_mode": _SQL_MODE,
                **timeouts,
                **server.options,
            }
            # MySQL's idle timeout also closes a connection between transactions.
            self._engines[timeout] = sa.create_engine(
                url, pool_size=1, pool_recycle=_SILENT_SECONDS // 2, paramstyle="format", connect_args=arguments
            )
        return self._engines[timeout]

    @contextmanager
    def _begin(self, timeout: int | None = _SILENT_SECONDS) -> Generator[sa.Connection]:
        """Begin a transaction whose statements may each take `timeout` seconds, or any time for a whole table."""
        try:
            try:
                conn = self._engine(timeout).connect()
            except OSError as error:
                problem = f"the TLS files of its connection cannot be used ({error})"
                raise no_entry(self._where, problem, self._owner, self._address) from error
            with conn, conn.begin():
                # PyMySQL continues without TLS if the server does not offer it.
                if "ssl" in self._server.options and not conn.exec_driver_sql(_CIPHER).one()[1]:
                    problem = "its connection requires TLS, which the server does not offer"
                    raise no_entry(self._where, problem, self._owner, self._address)
                flavor = self._identify(conn)
                conn.exec_driver_sql(
                    f"set session {flavor.statement_timeout} = 0, {flavor.idle_timeout} = {_SILENT_SECONDS}, "
                    f"lock_wait_timeout = {_LOCK_SECONDS}"
                )
                yield conn
        except DBAPIError as error:
            raise self._translate(error) from error.orig

    def _identify(self, conn: sa.Connection) -> Flavor:
        try:
            self._flavor = self._flavor or flavor_of(conn)
        except ValueError as error:
            raise DestinationRefused(f"{self._where}: {error}. Use Custom for it.") from None
        return self._flavor

    def _translate(self, error: DBAPIError) -> DestinationUnreachable | DestinationRefused:
        # SQLAlchemy's own message includes the rows.
        code, *text = getattr(error.orig, "args", ()) or (0,)
        is_transient = code in _TRANSIENT or isinstance(error, InterfaceError)
        is_transient |= self._flavor is not MARIADB and code in _TRANSIENT_IN_MYSQL
        shown = "" if self._owner.private and not is_transient else " ".join(" ".join(map(str, text)).split())
        server = self._flavor.name if self._flavor else "MySQL or MariaDB"
        message = f"{server} error {code}: {shown}".rstrip(": ")
        if is_transient:
            return no_answer(self._where, message)
        return no_entry(self._where, f"{message}; nothing was sent", self._owner, self._address)


def _limit_statements(conn: sa.Connection) -> None:
    """Keep the driver's multi-row statements within the server's packet size, until `conn` is closed."""
    limit = conn.exec_driver_sql(_PACKET).scalar_one() // 2

    def limit_cursor(_: sa.Connection, cursor: Any, *__: object) -> None:
        cursor.max_stmt_length = min(cursor.max_stmt_length, limit)

    event.listen(conn, "before_cursor_execute", limit_cursor)


def _chunks(content: Content) -> Generator[list[tuple[Any, ...]]]:
    """Yield the rows in lists, including the last rows of a trial."""
    # The precision of floats depends on session settings.
    content.conn.execute("set local extra_float_digits = 1")
    chunk: list[tuple[Any, ...]] = []
    with closing(content.selected([*map(expression, content.columns)])) as rows, suppress(TrialEnded):
        for row in rows:
            chunk.append(row)
            if len(chunk) == _CHUNK_ROWS:
                yield chunk
                chunk = []
    yield chunk
