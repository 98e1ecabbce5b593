"""A gate that was waived for an erasure still stops a wrong fix."""

import pytest
from ratchet.protocol.revisions.waivers import columns_read

from ratchet import Condition, Json
from ratchet.errors import Refused
from ratchet.testing import Record

from .sandbox import ALICE, BOB, LATEST, ORDERS, order, spec_of


@pytest.mark.slow
@pytest.mark.parametrize("sink", [ORDERS, LATEST], ids=lambda sink: sink.name)
def test_later_code(open_box, sink):
    def version(customer="customer", amount="amount", exemption=""):
        gate = Condition("balanced", f"(select sum(amount) = 0 {exemption} from {sink.name})")  # noqa: S608
        value = Json(f"customer string not null from {customer}, amount int from {amount}")
        return spec_of(sink, value=value, gates=[gate])

    def replayed(**changes):
        box.deploy(version(**changes))
        box.replay(1)
        return stored()

    def stored():
        (row,) = box.query(f"select customer, amount from {sink.name}")  # noqa: S608
        return tuple(row.values())

    box, others = open_box(version()), {"name": "Bob", "alias": "B", "cents": 500, "zero": 0}
    box.commit([Record({"customer": c, "amount": n, **others}, key=n) for c, n in ((ALICE, -5), (BOB, 5))])
    box.erase_records(customer=ALICE)
    box.commit()
    with pytest.raises(Refused, match="does not cover the values.*change the gate"):
        replayed(amount="cents")
    assert stored() == replayed() == (BOB, 5)
    assert replayed(customer="name") == ("Bob", 5)
    assert replayed(amount="zero") == (BOB, 0)
    assert replayed(customer="alias") == ("B", 5), "a wrong fix that passes the gate can be undone"
    assert replayed(amount="cents", exemption="or bool_or(id = 5)") == (BOB, 500) and box.verify() == []


@pytest.mark.parametrize(
    ("sql", "names"),
    [
        ("select count(*) from orders", ""),
        ('select sum(o."amount" * 2) FROM orders AS o where id > 0', "id amount"),
        ("select from orders where (orders.amount < 0) and exists (select from other where true)", "amount"),
        ("select check_row(o) from orders o", None),
        ("select check_row(o) from other, orders o", None),
        ("select o.* from orders o", None),
        ("select sum(c) from orders o (a, b, c)", None),
        ("table orders except table other", None),
        ("select from orders natural join other", None),
    ],
)
def test_columns_of_a_condition(sql, names):
    read = " ".join(column.name for column in columns_read(sql, "orders", ORDERS.declared))
    assert read == ("id customer amount" if names is None else names)
    assert columns_read(sql, "order", ORDERS.declared) is None


@pytest.mark.slow
def test_edited_import_is_other_code(open_box, tmp_path, monkeypatch):
    job = "import waived_rates, pyarrow as pa\ndef transform(rows: pa.Table): return {'orders': rows}"
    (tmp_path / "waived_job.py").write_text(job)
    (tmp_path / "waived_rates.py").write_text("RATE = 1")
    monkeypatch.syspath_prepend(tmp_path)
    gate = Condition("balanced", "(select sum(amount) = 0 from orders)")
    box = open_box(spec_of(gates=[gate], transform="waived_job:transform"))
    box.commit([order(1, ALICE, -5), order(2, BOB, 5)])
    (tmp_path / "waived_rates.py").write_text("RATE = 100")
    assert "each Condition must hold" in box.erase_records(customer=ALICE).warnings[-1]
    with pytest.raises(Refused, match="balanced"):
        box.commit()
