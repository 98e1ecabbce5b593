"""A database that the format 1 code wrote, with an owner who is not a superuser."""

from dataclasses import dataclass
from pathlib import Path

import psycopg
import pytest
from psycopg import sql
from sqlalchemy import make_url

from tests.upgrade import releases

OWNER, PIPELINES, READER, ANALYST = "Format1 owner", 'format1 "pipelines"', "format1 %s reader", "format1_analyst"


@dataclass
class Database:
    admin_url: str

    def url(self, role=OWNER):
        return make_url(self.admin_url).set(username=role, password="test").render_as_string(hide_password=False)

    def query(self, statement, role=OWNER):
        """Run SQL as a role, or as the administrator if that is None, and return the sorted rows."""
        with psycopg.connect(self.admin_url, **({"user": role, "password": "test"} if role else {})) as conn:
            cursor = conn.execute(statement)
            return sorted(cursor, key=repr) if cursor.description else []

    def hand_to_owner(self):
        names = map(sql.Identifier, (make_url(self.admin_url).database, OWNER))
        self.query(sql.SQL("alter database {} owner to {}").format(*names), None)
        return self


@pytest.fixture(scope="session")
def old_tree(tmp_path_factory):
    return releases.extract(releases.FORMAT_1, tmp_path_factory.mktemp("format1"))


@pytest.fixture
def old(databases, old_tree):
    def write(url):
        database = Database(url)
        for role in (OWNER, PIPELINES, READER, ANALYST):
            database.query(sql.SQL("create role {} login password 'test'").format(sql.Identifier(role)), None)
        database.hand_to_owner()
        script = Path(__file__).with_name("write_ledger.py")
        releases.python(old_tree, script, database.url(), database.url(PIPELINES), PIPELINES, READER)

    with databases.copied("format 1", write) as (url, _):
        yield Database(url).hand_to_owner()
