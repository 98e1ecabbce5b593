"""Every way of finding keys treats null as equal to null, and to nothing else."""

from collections import Counter
from itertools import product

import pytest
import sqlalchemy as sa
from sqlalchemy.exc import OperationalError

from ratchet.ledger.connection import Ledger
from ratchet.sinks.key_search import KeySearch, without_index

NAMES = ["a", "keys", "state"]
"""A column may have the name of a table."""


@pytest.fixture
def engine(ledger_url):
    with Ledger(ledger_url) as ledger:
        yield ledger.engine


def create(conn, name, rows):
    table = sa.Table(name, sa.MetaData(), *(sa.Column(each, sa.Integer) for each in NAMES[: len(rows[0])]))
    table.create(conn)
    conn.execute(table.insert().values(rows))
    return table


@pytest.mark.parametrize("max_patterns", [0, 64], ids=["scan", "index"])
def test_finds_and_deletes_exactly_the_given_keys(engine, monkeypatch, max_patterns):
    monkeypatch.setattr("ratchet.sinks.key_search.MAX_PATTERNS", max_patterns)
    for width, first_stored, first_wanted in product((1, 3), (0, 1), (0, 1)):
        possible = list(product((None, 1, 2), repeat=width))
        stored, wanted = possible[first_stored:-1], possible[first_wanted::2]
        with engine.connect() as conn:
            state, keys = create(conn, "state", stored), create(conn, "keys", wanted)
            search = KeySearch.indexed(conn, state, NAMES[:width], keys)
            for query in sa.select(search.rows(keys)), without_index(state, keys):
                assert Counter(map(tuple, conn.execute(query))) == Counter(stored) & Counter(wanted)
            for deletion in search.deletions(keys):
                conn.execute(deletion)
            assert set(map(tuple, conn.execute(state.select()))) == set(stored) - set(wanted)


@pytest.mark.parametrize("max_patterns", [0, 64], ids=["scan", "index"])
def test_locked_rows_cannot_move(engine, monkeypatch, max_patterns):
    monkeypatch.setattr("ratchet.sinks.key_search.MAX_PATTERNS", max_patterns)
    with engine.connect() as conn, engine.connect() as other:
        state, keys = (create(conn, name, [(1, None), (None, 2)]) for name in ("state", "keys"))
        conn.commit()
        KeySearch.indexed(conn, state, NAMES[:2], keys).lock(conn, keys)
        with pytest.raises(OperationalError, match="could not obtain lock"):
            other.execute(state.select().with_for_update(nowait=True))
