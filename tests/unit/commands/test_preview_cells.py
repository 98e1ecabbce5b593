"""Values in the tables that `ratchet preview` prints."""

import pytest

from ratchet.commands.output import print_lines
from ratchet.commands.preview import _cell, _format_preview
from ratchet.ledger.work import OffsetRange
from ratchet.spark.preview import Preview


@pytest.mark.parametrize("columns", [2, 15])
def test_many_rows_stay_short(capsys, monkeypatch, columns):
    monkeypatch.setenv("COLUMNS", "80")
    rows = ({f"column_{n}": n for n in range(columns)},) * 90
    print_lines(_format_preview(Preview("p", (OffsetRange("t", 0, 0, 10),), "Spark", {"lines": rows}), 40))
    output = capsys.readouterr().out
    assert len(output.splitlines()) < 50 and "lines: 90 rows" in output and "more rows, which --json shows" in output


def test_a_long_value_is_truncated_with_a_hint():
    assert _cell("x" * 500).plain == "x" * 500
    assert _cell(b"x" * 2_000_000).plain == "x" * 500 + "… (--json shows all 2,000,000 characters)"
