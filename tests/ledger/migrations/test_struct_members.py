"""`migrate` refuses a new struct member that files or a lake table would refuse in the next delivery."""

import pyarrow.parquet as pq
import pytest
from deltalake import DeltaTable

from ratchet import Append, DeltaLake, Files, Json, Pipeline, Topic, Upsert
from ratchet.errors import NotMigrated, SettingsError
from ratchet.operate.delivery.destinations import How, attach, detach
from ratchet.operate.migrate import migrate
from ratchet.testing import Sandbox

BEFORE, AFTER = "items array<struct<sku: string>>", "items array<struct<sku: string, coupon: string>>"
OLD, NEW = {"id": 1, "items": [{"sku": "a"}]}, {"id": 2, "items": [{"sku": "b", "coupon": "SPRING"}]}


def orders(columns, lake, *, keyed=False):
    columns = f"id int, {columns}"
    sink = (
        Upsert("orders", key="k int not null", columns=columns, order="id", to=lake)
        if keyed
        else Append("orders", columns=columns, to=lake)
    )
    return Pipeline(name="p", source=Topic("p", value=Json(f"k int not null from id, {columns}")), sinks=[sink])


def unreachable(*_):
    raise SettingsError("no connection")


@pytest.mark.slow(except_first=True)
@pytest.mark.parametrize(("kind", "keyed"), [(DeltaLake, False), (DeltaLake, True), (Files, False)])
def test_new_member_is_refused_until_the_lake_is_detached(postgres, tmp_path, kind, keyed):
    path = tmp_path / "lake"
    lake = kind(str(path))
    spec = orders(AFTER, lake, keyed=keyed)
    with Sandbox(orders(BEFORE, lake, keyed=keyed), postgres.ledger_url, deliver=True) as box:
        box.commit([OLD])
        for opener in (None, lambda _: unreachable):
            with pytest.raises(NotMigrated, match="column items .* cannot become .*ratchet detach .*--anew"):
                migrate(box.url, [spec], opener=opener, dry_run=True)
        detach(box._ledger, "p", lake.address, "a test", "me")
        box.deploy(spec)
        if kind is DeltaLake:
            path.rename(tmp_path / "moved")
        attach(box._ledger, spec, lake.address, How.ANEW, "a test", "me", box._open)
        # The last commit still has the old type, but the table decides.
        box.deploy(spec)
        box.commit([NEW])
    if kind is DeltaLake:
        rows = DeltaTable(path).to_pyarrow_table().to_pylist()
    else:
        rows = [row for file in path.rglob("[!._]*.parquet") for row in pq.read_table(file).to_pylist()]
    assert {row["id"]: row["items"] for row in rows} == {1: [{"sku": "a", "coupon": None}], 2: NEW["items"]}


@pytest.mark.slow
def test_a_new_column_needs_no_rebuild(postgres, tmp_path):
    lake = DeltaLake(str(tmp_path))
    with Sandbox(orders(BEFORE, lake), postgres.ledger_url, deliver=True) as box:
        box.commit([OLD])
        box.deploy(orders(f"{BEFORE}, {AFTER.replace('items', 'lines')}", lake))
        box.commit([NEW | {"lines": NEW["items"]}])
    assert NEW["items"] in DeltaTable(tmp_path).to_pyarrow_table()["lines"].to_pylist()
