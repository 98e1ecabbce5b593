"""Values in the tables that `ratchet preview` prints."""

from ratchet.commands.preview import _cell


def test_a_long_value_is_truncated_with_a_hint():
    assert _cell("x" * 500).plain == "x" * 500
    assert _cell(b"x" * 2_000_000).plain == "x" * 500 + "… (--json shows all 2,000,000 characters)"
