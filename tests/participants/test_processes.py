"""The processes that the conformance suites fork."""

import gc
import weakref
from contextlib import closing

import pytest

from ratchet.testing.conformance.processes import Child


class Cycle:
    def __init__(self):
        self.itself = self


@pytest.mark.parametrize("is_collecting", [True, False])
def test_child_collects_only_its_own_garbage(is_collecting):
    holder = [Cycle()]
    inherited = weakref.ref(holder[0])

    def collect():
        holder.clear()
        own = weakref.ref(Cycle())
        gc.collect()
        return {"inherited": bool(inherited()), "own": bool(own()), "collecting": gc.isenabled()}

    if not is_collecting:
        gc.disable()
    try:
        with closing(Child(collect)) as child:
            child.wait("collecting")
        assert gc.isenabled() == is_collecting
    finally:
        gc.enable()
    assert child.result == {"inherited": True, "own": False, "collecting": True}
