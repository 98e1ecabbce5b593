"""For every column type, two values that a careless comparison would take for equal."""

from decimal import Decimal

_UUID = "123e4567-e89b-12d3-a456-42661417400"
_PLUS, _MINUS = Decimal("7.25"), Decimal("-7.25")
PAIRS = [
    ("boolean", False, None),
    ("smallint", -32768, 32767),
    ("int", 0, None),
    ("bigint", 1, 2**32),
    ("float", 1.0, 1.0000001),
    ("double", 0.1 + 0.2, 0.3),
    ("double", 0.0, None),
    ("decimal(10,2)", _PLUS, _MINUS),
    ("decimal(38,18)", Decimal("1.000000000000000001"), Decimal(1)),
    ("string", "Zoë", "zoe "),
    ("string", "", None),
    ("binary", b"\xff", b"\xff\0"),
    ("date", "2024-02-29", "2024-03-01"),
    ("time", "00:00:00.000001", "01:11:34.967296"),
    ("timestamp", "2000-01-01T00:00:00.000001Z", "2000-01-01T01:11:34.967296Z"),
    ("timestamp(nanos)", 1_714_557_600_000_001_000, 1_714_557_600_000_002_000),
    ("uuid", f"{_UUID}0", f"{_UUID}1"),
    ("json", {"a": [_PLUS]}, {"a": [_MINUS]}),
    ("array<decimal(10,2)>", [_PLUS], [_MINUS]),
    ("array<double>", [0.0, None], [None, 0.0]),
    ("array<string>", ["a,b"], ["a", "b"]),
    ("array<int>", [], None),
    ("array<array<int>>", [[1], [2]], [[1, 2]]),
    ("map<string, bigint>", {"a": 1}, {"a": -1}),
    ("struct<d: decimal(10,2)>", {"d": _PLUS}, {"d": _MINUS}),
]
NAMES = [f"c{number}" for number in range(len(PAIRS))]
COLUMNS = ", ".join(f"{name} {kind}" for name, (kind, _, _) in zip(NAMES, PAIRS, strict=True))


def two_rows(first_id: int) -> list[dict]:
    """Return rows with consecutive ids that differ in every column."""
    return [
        {"id": first_id + side, "v": 0, **{name: pair[1 + side] for name, pair in zip(NAMES, PAIRS, strict=True)}}
        for side in (0, 1)
    ]
