"""Writes a ledger with the format 1 code: OWNER_URL PIPELINE_URL PIPELINE_ROLE READER_ROLE."""

import sys
from functools import partial


def main(owner_url, pipeline_url, pipeline_role, reader_role):
    from ratchet.claims import settle
    from ratchet.commit import commit
    from ratchet.compact import compact
    from ratchet.migrate import migrate
    from ratchet.moves import abort, accept_loss, void
    from ratchet.transaction import Run
    from ratchet.verify import verify
    from scenario import ENDS, RICH, SPECS, TYPED, rich_rows, typed_rows

    from ratchet.ledger import Ledger
    from tests.integration.staging import Log, a_try, do, start

    migrate(owner_url, SPECS, pipeline_role, reader_role)
    ledger, log = Ledger(pipeline_url), Log(stable=ENDS)

    def prepare(run, clears=0):
        begun = start(ledger, RICH, log, run, clears)
        do(ledger, RICH, begun, partial(rich_rows, clears))
        return begun

    def complete(run, clears=0):
        commit(ledger, RICH, prepare(run, clears).claim)
        settle(ledger, RICH, Run("dag", run, clears), succeeded=True)

    # Each run is named after its transaction.
    complete("1")
    complete("2")
    assert compact(ledger, RICH)
    complete("3")
    prepare("4")
    void(ledger, RICH, 4, "bad data", "operator")
    complete("5")
    complete("6")
    complete("3", clears=1)
    prepare("5", clears=1)
    prepare("7")
    a_try(ledger, start(ledger, RICH, log, "8"), spec=RICH)
    prepare("9")
    start(ledger, RICH, log, "10")
    prepare("11")
    prepare("12")
    void(ledger, RICH, 12, "bad data", "operator")
    abort(ledger, RICH, 9, "wrong code", "operator")
    assert "halted" in settle(ledger, RICH, Run("dag", "10"), succeeded=False, reason="out of memory")

    log = Log(beginning={0: 5, 1: 0}, stable=ENDS)
    for run in ("typed 1", "typed 2"):
        begun = start(ledger, TYPED, log, run)
        do(ledger, TYPED, begun, typed_rows)
        commit(ledger, TYPED, begun.claim)
    log.beginning[0] = 40
    accept_loss(ledger, TYPED, log.offsets(), "retention", "operator")
    assert not [fault for spec in SPECS for check in verify(ledger, spec) for fault in check.faults]
    ledger.close()


if __name__ == "__main__":
    main(*sys.argv[1:])
