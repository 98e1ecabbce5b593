"""Rows are sorted by their stored key or position, whatever a destination selects."""

from dataclasses import replace

import psycopg
import pytest
from psycopg import sql

from ratchet.destinations.content import Change, Content, TrialEnded
from ratchet.spec.columns import parse_columns

NUMBERS = [str(number) for number in range(1, 13)]


def test_output_columns_do_not_affect_the_order(ledger_url):
    with psycopg.connect(ledger_url) as conn:
        conn.execute(
            "create table given as select n as k, n as offered, n as _n, 1 as _txid, 1 as _writer, 0 as _partition, "
            "0 as _offset from generate_series(12, 1, -1) n"
        )
        fields = parse_columns("k int, offered int")
        source = conn, ("public", "given"), 1, fields
        contents = [
            *((column.name, Content(*source, key=(column,))) for column in fields),
            ("_n", Content(*source)),
            ("_n", Change(*source, 0, False, len(NUMBERS), (1,))),
        ]
        for name, content in contents:
            column = sql.Identifier(name)
            text = sql.SQL("{}::text").format(column)
            for selected in ([text], [text, column], [text, sql.SQL("0 as {}").format(column)]):
                assert [row[0] for row in content.selected(selected)] == NUMBERS
                offered = []
                with pytest.raises(TrialEnded):
                    offered.extend(row[0] for row in replace(content, trial=range(8, 11)).selected(selected))
                assert offered == NUMBERS[8:11]
