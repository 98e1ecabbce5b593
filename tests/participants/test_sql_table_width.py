"""The limits on wide tables and rows, compared with MariaDB's own verdicts."""

from bisect import bisect_left
from contextlib import suppress
from functools import partial

import pymysql
import pytest
import sqlalchemy as sa

from ratchet import Append, First, Json, Pipeline, Topic, Upsert
from ratchet.destinations.port import Owner
from ratchet.destinations.sql_table.catalog import rows_table
from ratchet.destinations.sql_table.flavors import MARIADB, MYSQL
from ratchet.destinations.sql_table.row_size import width_problem
from ratchet.errors import NotMigrated, SpecError

from .readers import in_mariadb, tuples
from .test_sql_table import TO, VALUES


def repeated(kind, count, prefix="c"):
    return ", ".join(f"{prefix}{n} {kind}" for n in range(count))


def wide_spec(count=400):
    columns = repeated("string", count)
    return Pipeline(name="shop", source=Topic("t", value=Json(columns)), sinks=[Append("rows", columns=columns, to=TO)])


@pytest.mark.all
def test_migrate_refuses_a_table_that_mariadb_cannot_create(sandbox, shop, mariadb_server):
    count, size = (200, "8,269") if mariadb_server.is_mysql else (400, "8,494")
    with pytest.raises(NotMigrated, match=f"need {size} bytes in each row, but InnoDB allows 8,125. Combine"):
        sandbox(wide_spec(count), deliver=True, endpoints={"shop": shop})


@pytest.mark.all
def test_a_wide_table_that_exists_keeps_working(sandbox, shop, mariadb_server):
    spec = wide_spec()
    create = definition(Owner.of(spec, spec.sinks[0]), shop, "sent")
    mariadb_server.run(f"set innodb_strict_mode = off; {create}")
    sandbox(spec, deliver=True, endpoints={"shop": shop}).commit([{"c399": "Zoë"}])
    assert in_mariadb(shop, "select c399 from sent") == [("Zoë",)]


def definition(owner, shop, name):
    flavor = MARIADB if "MariaDB" in in_mariadb(shop, "select version()")[0][0] else MYSQL
    table = rows_table((shop.schema, name), owner, owner.columns, flavor)
    return str(sa.schema.CreateTable(table).compile(sa.create_engine("mysql+pymysql://")))


SINKS = {
    kind: lambda n, kind=kind, **to: Append("t", columns=repeated(kind, n), **to)
    for kind in ("string", "binary", "uuid", "boolean", "timestamp", "decimal(38,9)", "decimal(20,1)")
} | {
    "names": lambda n, **to: Append("t", columns=repeated("int", n, "c" * 55), **to),
    "bytes": lambda n, texts=380, **to: Append(
        "t", columns=f"{repeated('json', texts)}, {repeated('boolean', n, 'b')}", **to
    ),
    "text key": lambda n, **to: First("t", key="k string not null", columns=repeated("string", n), **to),
    "long key": lambda n, **to: First("t", key=repeated("int not null", n), columns="v int", **to),
}


@pytest.mark.all
@pytest.mark.parametrize("name", SINKS)
def test_the_widest_spec_is_the_widest_table(shop, mariadb_server, name):
    flavor, declare = MYSQL if mariadb_server.is_mysql else MARIADB, SINKS[name]
    if flavor is MYSQL and name == "names":
        pytest.skip("only MariaDB limits the total length of the names")
    if flavor is MYSQL and name == "bytes":
        declare = partial(declare, texts=190)

    def is_refused(count):
        with suppress(SpecError):
            sink = declare(count, to=TO)
            return width_problem(sink.declared, sink.key_columns, sink.sent, flavor=flavor) is not None
        return True

    def create(count):
        sink = declare(count)
        owner = Owner("p", "t", sink.declared, added=sink.sent, key=sink.key_columns)
        in_mariadb(shop, definition(owner, shop, f"t{count}"))

    first_refused = bisect_left(range(1100), True, lo=1, key=is_refused)
    create(first_refused - 1)
    with pytest.raises(pymysql.MySQLError, match="(?i)too (large|many)"):
        create(first_refused)


@pytest.mark.all
@pytest.mark.parametrize("key", [None, "é" * 300], ids=["append", "upsert"])
def test_rows_beyond_the_inline_size_are_dead_letters(sandbox, shop, mariadb_server, key):
    typed = ", ".join(f"t{n} {kind}" for n, kind in enumerate(VALUES))
    columns = f"size int, {typed}, moved string, pad string, {repeated('string', 200)}"
    if key:
        sink = Upsert("rows", key="k string not null", columns=columns, order="size", to=TO)
    else:
        sink = Append("rows", columns=columns, to=TO)
    topic = Topic("t", value=Json(f"k string not null, {columns}"))
    spec = Pipeline(name="shop", source=topic, sinks=[sink], on_bad_row="dead_letter")
    if mariadb_server.is_mysql:
        # MySQL's strict mode refuses a table this wide.
        mariadb_server.run(f"set innodb_strict_mode = off; {definition(Owner.of(spec, sink), shop, 'sent')}")
    box = sandbox(spec, deliver=True, endpoints={"shop": shop})
    common = {f"t{n}": sent for n, (sent, _) in enumerate(VALUES.values())} | {"moved": "x" * 41, "pad": ""}

    def row(size):
        texts = {f"c{n}": "x" * ((size + n) // 199) for n in range(199)}
        return {"k": f"{key}{size}", "size": size, **common, **texts}

    sizes = range(7_000, 7_200) if key else range(7_600, 7_800)
    box.commit([row(size) for size in sizes])
    stored = [size for (size,) in in_mariadb(shop, "select size from sent order by size")]
    errors = [error for (error,) in tuples(box, "select error from ratchet.dead_letters")]
    assert stored == list(sizes[: -len(errors)]) and all("an InnoDB row holds" in error for error in errors)
    # The rule reserves two bytes for a table to which columns are added.
    in_mariadb(shop, "update sent set pad = 'xx'")
    with pytest.raises(pymysql.MySQLError, match="Row size too large"):
        in_mariadb(shop, "update sent set pad = 'xxx'")
