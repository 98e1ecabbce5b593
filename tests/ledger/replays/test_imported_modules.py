"""Editing a module that the transform imports from a sibling package makes results stale."""

from datetime import UTC, datetime
from functools import partial
from uuid import uuid4

import pytest

from ratchet import Append
from ratchet.ledger.transactions import read_transaction
from ratchet.ledger.work import Run
from ratchet.operate.verify import recompute
from ratchet.protocol.begin import begin
from ratchet.protocol.claims import settle
from ratchet.protocol.code_versions import same_code
from ratchet.protocol.process import process_slice
from ratchet.protocol.votes import take_try

from ..retention.conftest import sandbox as sandbox
from ..retention.test_replay_command import PLAIN, STALE
from ..retention.test_replay_command import open_shop as open_shop
from .test_changed_dates import declare, sale
from .test_changed_dates import load as load

JOB = """
import pyarrow as pa
from {common} import rates

def transform(rows: pa.Table) -> dict[str, pa.Table]:
    return {{"plain": rows}}
"""


@pytest.fixture
def common(tmp_path, monkeypatch):
    folder = tmp_path / f"common_{uuid4().hex}"
    folder.mkdir()
    for name, source in {"rates": "from . import fees", "fees": "FEE = 1", "unused": ""}.items():
        (folder / f"{name}.py").write_text(source)
    (tmp_path / f"job_{folder.name}.py").write_text(JOB.format(common=folder.name))
    monkeypatch.syspath_prepend(tmp_path)
    return folder


@pytest.fixture
def shop(open_shop, common):
    return open_shop(PLAIN, transform=f"job_{common.name}:transform")


def test_edit_makes_results_stale(shop, common):
    box, code = shop.box, shop.box.spec.code_hash
    (common / "unused.py").write_text("FEE = 2")
    assert shop.spans() == []
    (common / "fees.py").write_text("FEE = 2")
    shop.load(4)
    assert shop.spans() == [(1, 3, None)] and box.spec.code_hash == code
    assert "another version of an imported module" in shop.run("status shop")
    shop.run(STALE)
    assert shop.queued() == [1, 2, 3]
    box.commit()
    assert shop.spans() == []
    with box.ledger.snapshot() as conn:
        original, replayed, later = (read_transaction(conn, "shop", *each) for each in ((1, 0), (1, 1), (4, 0)))
        assert same_code(conn, replayed, later) and not same_code(conn, replayed, original)


@pytest.mark.slow
def test_cleared_backfill_run_uses_the_edit(load, common):
    box = load(declare(Append("plain", columns="id bigint"), transform=f"job_{common.name}:transform"), [sale(1, 11)])
    created = datetime.now(UTC)
    box.complete(box.backfill(11, created))
    (common / "fees.py").write_text("FEE = 2")
    assert box.complete(box.backfill(11, created, clear=1))[0] and box.replayed() == [1, 1]


@pytest.mark.slow
def test_other_imports_are_not_recomputed(shop, common):
    (common / "fees.py").write_text("FEE = 2")
    check = recompute(shop.box.ledger, shop.box.spec, lambda _: {})
    assert not check.faults and "the code has changed" in check.unchecked[0]


@pytest.mark.slow
def test_host_with_the_package_installed_sees_nothing_stale(shop, common, monkeypatch):
    installed = common.parent / "site-packages"
    installed.mkdir()
    common.rename(installed / common.name)
    monkeypatch.syspath_prepend(installed)
    assert shop.spans() == []


@pytest.mark.slow
@pytest.mark.parametrize("slices", [1, 2])
def test_edit_during_a_transaction(shop, common, slices):
    """One slice is simply retried with the new module, but two may have run different versions."""
    box = shop.box
    shop.edit(slice_records=1)
    box._append([{"id": 4}] * slices)
    begun = begin(box.ledger, box.spec, Run("shop", "interrupted"), box._topic, lambda *_: False)
    work = take_try(box.ledger, box.spec, begun.claim, 0)
    if slices == 2:
        process_slice(box.ledger, box.spec, work, partial(box._job, work))
    (common / "fees.py").write_text("FEE = 2")
    settle(box.ledger, box.spec, Run("shop", "interrupted"), succeeded=False, reason="a deployment")
    box.commit()
    assert shop.spans() == [(1, 3 if slices == 1 else 4, None)]
    (common / "fees.py").write_text("FEE = 1")
    assert shop.spans() == [(4, 4, None)]
