"""CSV files keep exact values unless the spec asks for formulas to be escaped."""

import csv

import pytest

from ratchet import Files
from ratchet.errors import SpecError
from tests.ledger.destinations.row_checks import Candidates

FORMULAS = ["=1+1", "@SUM(A1)", "+1", "-1", "\t=1", "\r=1", "\n=1", "  =1", "\uff1d1", '=A1&"x"']
HARMLESS = ["a=1", 'a",=1', "'quoted", "é", " ", "", None]


def test_formulas_are_escaped_only_on_request(bare, tmp_path):
    values = [{"t": text, "y": b"\xf8", "i": -1, "d": -0.5, "j": "-2"} for text in FORMULAS + HARMLESS]
    rows = Candidates(bare, "t string, y binary, i int, d double, j json", values)
    for name, options, prefix in (("exact", {}, ""), ("safe", {"spreadsheet_safe": True}, "'")):
        rows.deliver(Files(str(tmp_path / name), format="csv", **options), rows.others(set()))
        (path,) = (tmp_path / name).rglob("*.csv")
        with path.open(newline="", encoding="utf-8") as file:
            _, *lines = csv.reader(file)
        assert [line[0] for line in lines] == [prefix + text for text in FORMULAS] + [text or "" for text in HARMLESS]
        assert {tuple(line[1:5]) for line in lines} == {(f"{prefix}+A==", "-1", "-0.5", "-2")}


def test_other_formats_reject_the_option():
    with pytest.raises(SpecError, match="applies only to CSV"):
        Files("/exports/orders", spreadsheet_safe=True)
