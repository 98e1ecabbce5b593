"""Sets of txids behave like Python's sets."""

from random import Random

from ratchet.values.txids import Txids


def test_operations_match_sets():
    random = Random(1)
    for _ in range(500):
        a, b = (set(random.sample(range(1, 25), random.randrange(20))) for _ in range(2))
        left, right = Txids.of(a), Txids.of(b)
        for result, expected in ((left, a), (left | right, a | b), (left & right, a & b), (left - right, a - b)):
            assert (list(result), len(result), bool(result)) == (sorted(expected), len(expected), bool(expected))
            assert {txid for txid in range(27) if txid in result} == expected
            assert result == Txids.of(expected)


def test_long_history_stays_compact():
    assert (Txids.between(1, 10**12) - Txids.of([5])).ranges == ((1, 4), (6, 10**12))
