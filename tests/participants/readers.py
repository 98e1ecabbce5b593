"""Reads the examples' destinations without ratchet's code."""

import json
from contextlib import closing
from pathlib import Path

import pymysql


def json_lines(directory):
    return [json.loads(line) for path in Path(directory).glob("*.jsonl") for line in path.read_text().splitlines()]


def counters(client, prefix):
    pages = {key.removeprefix(f"{prefix}:page:"): client.hget(key, "n") for key in client.keys(f"{prefix}:page:*")}
    return [{"page": page, "n": int(count)} for page, count in pages.items() if count is not None]


def in_mariadb(shop, statement):
    login = {"user": shop.login, "password": shop.password, "database": shop.schema}
    with closing(pymysql.connect(host=shop.url, port=shop.port, autocommit=True, **login)) as conn:
        cursor = conn.cursor()
        cursor.execute(statement)
        return list(cursor.fetchall())


def tuples(box, statement):
    return [tuple(row.values()) for row in box.query(statement)]
