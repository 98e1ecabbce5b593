"""`verify` names the same differences as `status`, and the commands that `status` prints leave it clean."""

import json
import re
from contextlib import nullcontext

import pytest
from typer.testing import CliRunner

from ratchet import cli
from ratchet.operate.replays import release
from ratchet.testing import Record

from .test_differences import mirror as mirror

pytestmark = pytest.mark.slow


@pytest.fixture
def table(mirror):
    return mirror(order="v")


@pytest.fixture
def ratchet(table, monkeypatch):
    monkeypatch.setattr("ratchet.spec.loading.load_pipeline", lambda _: table.box.spec)
    for command in ("status", "verify"):
        monkeypatch.setattr(f"ratchet.commands.{command}.ledger_of_environment", lambda: nullcontext(table.box._ledger))
        for name in ("prompt_offsets", "retained_offsets"):
            monkeypatch.setattr(f"ratchet.commands.{command}.{name}", table.box._topic)

    def run(command, *options, status=0):
        result = CliRunner().invoke(cli.app, [command, "shop", *options], catch_exceptions=False)
        assert result.exit_code == status, result.output
        return result.stdout

    return run


@pytest.mark.all
def test_verify_fails_for_a_certain_difference(table, ratchet):
    assert "skip  source changes: 0 checked" in ratchet("verify")
    table.box.commit(table.snapshot({1: 1, 2: 2}))
    assert "ok    source changes: 1 checked" in ratchet("verify")
    table.box.commit(table.snapshot({1: 1}))
    checks, _, unchecked = ratchet("verify").partition("Not checked:")
    assert "skip  source changes: 0 checked" in checks and "MAY DIFFER FROM SOURCE" in unchecked
    table.box.commit([table.event("t")])
    check = json.loads(ratchet("verify", "--json", status=3))[-1]
    certain, possible = differences = [*check["faults"], *check["unchecked"]]
    assert re.match("DIFFERS FROM SOURCE: sink things.*truncated", certain)
    assert re.match("MAY DIFFER FROM SOURCE: sink things.*missed deletions", possible)
    output, status = ratchet("verify", "--since", "2", status=3), ratchet("status")
    assert "FAULT source changes" in output and all(each in output and each in status for each in differences)


@pytest.mark.all
def test_verify_fails_for_an_accepted_change_until_a_snapshot(table, ratchet):
    table.box.commit([table.event("c", 1, 2**40), table.event("c", 2, 2)])
    checks = ratchet("verify", status=3).partition("Not checked:")[0]
    assert re.search("FAULT source changes.*\n +MAY DIFFER FROM SOURCE: .*dead letters", checks)
    table.box.commit(table.snapshot({1: 1, 2: 2}))
    assert "ok    source changes: 1 checked" in ratchet("verify")


@pytest.mark.all
def test_status_names_the_release_that_ends_a_reload(table, ratchet):
    table.box.commit(table.snapshot({1: 1}))
    table.box.commit([table.event("t"), table.event("c", 2, 2)])
    assert "ratchet release" not in ratchet("status")
    table.follow()
    table.box.commit(table.snapshot({2: 2}))
    (bounds,) = re.findall(r"`ratchet release shop --from (\d+) --to (\d+) --reason …`", ratchet("status"))
    release.ask(table.box._ledger, table.box.spec, *map(int, bounds), "", "reloaded", "me")
    assert table.causes() == [] and table.values() == {2: 2}
    assert "DEAD LETTERS" not in ratchet("status")
    table.box.commit([Record(b"bad", {"id": 3}, topic="things")])
    assert "DEAD LETTERS" in (status := ratchet("status")) and "obsolete" not in status
