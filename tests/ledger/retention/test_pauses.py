"""An operator's pause outlasts the detachment of direct sinks."""

import pytest

from ratchet import Append, Files
from ratchet.operate.pauses import pause_at

from .sandbox import COLUMNS, ids_in, records


@pytest.mark.all
@pytest.mark.parametrize("moved", [False, True])
def test_the_pause_returns_with_the_last_sink(sandbox, tmp_path, moved):
    one, two = Files(str(tmp_path / "one")), Files(str(tmp_path / "two"))
    box = sandbox(Append("one", columns=COLUMNS, into=one), Append("two", columns=COLUMNS, into=two))
    box.commit(records(1))
    pause_at(box.ledger, box.spec, 2, "an audit (année 5)", "Zoë")
    box.detach(one)
    box.detach(two)
    box.attach(one)
    assert box.commit(records(2)) == 1
    if moved:
        pause_at(box.ledger, box.spec, 1, "an audit (année 5)", "Zoë")
    box.attach(two)
    box.commit()
    box.commit(records(3))
    assert ids_in(one) == ids_in(two) == ([1] if moved else [1, 2])
    lifted = box.resume().lifted
    assert (lifted.who, lifted.reason) == ("Zoë", "an audit (année 5)")
