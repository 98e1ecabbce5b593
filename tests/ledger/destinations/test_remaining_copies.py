"""The advice of `ratchet erase`, followed against real destinations."""

from __future__ import annotations

import json
import re
import shlex
from datetime import timedelta

import pyarrow.parquet as pq
import pytest

from ratchet import Append
from ratchet.destinations.delta_lake import vacuum as delta_vacuum
from ratchet.operate.deletion.erase import erase
from ratchet.operate.delivery.destinations import How, attach, detach
from ratchet.operate.delivery.optimize import optimize
from ratchet.operate.migrate import migrate
from ratchet.protocol.expire import expire

from ..staging import SPEC, appended
from .elsewhere import SENT, TO, sent
from .icebergs import IcebergOf, on_postgresql
from .lakes import LakeOf, Where
from .test_command import ADDRESS, ratchet  # noqa: F401
from .trees import FilesOf

ERASE = ("erase", "line", "rows", "_offset=3", "--reason", "request", "--yes")


@pytest.mark.parametrize("detached", [False, pytest.param(True, marks=pytest.mark.all)])
def test_the_printed_commands_clear_a_table(ledger, log, elsewhere, ratchet, detached):  # noqa: F811
    sent(ledger, elsewhere, log, "a")
    if detached:
        detach(ledger, "line", ADDRESS, "why", "me")
    result = json.loads(ratchet(*ERASE, "--json")[1])
    copies = {copy["location"]: copy for copy in result["copies"]}
    assert {"totals", "latest", "dead_letters", "t"} < copies.keys() and "rows" not in copies
    removal = copies[ADDRESS]["removal"]
    assert removal in "\n".join(result["said"]) and ("detached" in removal) == detached
    rebuild, vacuum = re.findall("`(.*?)`", removal)
    assert ratchet(*shlex.split(rebuild.replace("…", "request"))[1:])[0] == 0
    elsewhere.ask(vacuum)
    assert elsewhere.rows() == appended(ledger) and len(elsewhere.rows()) == 18


def test_verify_reports_erased_rows_until_deleted(ledger, log, elsewhere, ratchet):  # noqa: F811
    sent(ledger, elsewhere, log, "a")
    ratchet(*ERASE)
    assert "it still has 2 erased rows" in ratchet("verify", "line", "--destinations")[1]
    elsewhere.ask("delete from copied where _offset = 3")
    code, output, _ = ratchet("verify", "line", "--destinations")
    assert code == 0 and "still has" not in output
    elsewhere.ask("delete from copied where _offset = 4 and _partition = 0")
    assert ratchet("verify", "line", "--destinations")[0] == 3


@pytest.mark.all
@pytest.mark.parametrize("kind", [FilesOf, LakeOf, IcebergOf])
def test_the_advice_clears_files_and_lakes(bare, log, elsewhere, tmp_path, monkeypatch, kind):
    location = on_postgresql(elsewhere.url, tmp_path) if kind is IcebergOf else Where(str(tmp_path / "rows"))
    lake = kind(bare, location, log)
    migrate(bare.url, [lake.spec])
    lake.run("a")
    copies = erase(bare, lake.spec, "rows", {"a": "-3"}, "why", "me").copies
    (copy,) = (each for each in copies if each.kind == "destination")
    assert copy.command == f"ratchet attach line {lake.address} --anew --reason …"
    attach(bare, lake.spec, lake.address, How.ANEW, "why", "me", lake.opens)
    assert lake.rows() == appended(bare) and len(lake.rows()) == 18
    if kind is LakeOf:
        lake.delta().alter.set_table_properties({"delta.deletedFileRetentionDuration": "interval 0 seconds"})
        monkeypatch.setattr(delta_vacuum, "MINIMUM", timedelta(0))
        monkeypatch.setattr(delta_vacuum, "MARGIN", timedelta(0))
        assert "run `ratchet optimize`" in copy.removal
        optimize(bare, lake.spec, lake.opens)
    if kind is not IcebergOf:
        stored = [a for path in tmp_path.rglob("*.parquet") for a in pq.ParquetFile(path).read()["a"].to_pylist()]
        assert len(stored) == 18 and -3 not in stored


@pytest.mark.all
def test_rebuild_is_not_advised_after_expiry(ledger, log, elsewhere):
    sent(ledger, elsewhere, log, "a")
    sink = Append("rows", columns="a bigint", to=TO).model_copy(update={"keep": timedelta(microseconds=1)})
    assert list(expire(ledger, SENT.model_copy(update={"sinks": [sink, *SENT.sinks[1:]]})))
    for spec, advice in ((SENT, "would also remove all expired rows"), (SPEC, "no longer declares it")):
        (copy,) = (c for c in erase(ledger, spec, "rows", {"a": "1"}, "why", "me").copies if c.location == ADDRESS)
        assert copy.command is None and advice in copy.removal
    for dry_run, rows in ((True, 20), (False, 0)):
        result = attach(ledger, SENT, ADDRESS, How.ANEW, "why", "me", elsewhere.opens, dry_run=dry_run)
        assert "rows of transactions up to 1 have expired" in result.said and len(elsewhere.rows()) == rows
