"""An aggregate that is added to an `Accumulate` is reported until it covers every transaction."""

from contextlib import nullcontext

import pytest

from ratchet import Accumulate, Json, Pipeline, Topic
from ratchet.operate.migrate import migrate
from ratchet.testing import Sandbox
from tests.answers import answer
from tests.ledger.running import here

pytestmark = pytest.mark.slow


def totals(**measures):
    source = Topic("t", value=Json("amount int, fee int, charge int from fee"))
    return Pipeline(name="shop", source=source, sinks=[Accumulate("totals", count="n", **measures)])


def deploy_partial(box, spec):
    migrate(box.url, [spec], accept_partial=True)
    box.deploy(spec)


@pytest.mark.all
def test_added_sum_is_incomplete_until_it_is_replayed(postgres, monkeypatch):
    with Sandbox(totals(), postgres.ledger_url) as box:
        monkeypatch.setattr("ratchet.spec.loading.load_pipeline", lambda _: box.spec)
        for command in ("status", "verify"):
            monkeypatch.setattr(f"ratchet.commands.{command}.ledger_of_environment", lambda: nullcontext(box._ledger))
            for name in ("prompt_offsets", "retained_offsets"):
                monkeypatch.setattr(f"ratchet.commands.{command}.{name}", box._topic)

        def reported():
            (status,) = answer("status", here(["status", "shop", "--json"], {})[1])
            code, verified, _ = here(["verify", "shop"], {})
            lines = [line.strip() for line in status["said"] if "INCOMPLETE" in line]
            assert code == (3 if lines else 0)
            assert lines == [line.strip() for line in verified.splitlines() if "INCOMPLETE" in line]
            assert len(lines) == len(status["partial_aggregates"])
            return {name: each["txids"] for each in status["partial_aggregates"] for name in each["columns"]}

        record = {"amount": 10, "fee": 1}
        box.commit([record])
        box.commit([record])
        assert reported() == {}
        deploy_partial(box, totals(sum="fee int"))
        box.commit([record])
        deploy_partial(box, totals(sum="charge int, amount int", renamed={"charge": "fee"}))
        assert box.query("select n, charge_sum from totals") == [{"n": 3, "charge_sum": 1}]
        assert reported() == {"charge_sum": [[1, 2]], "amount_sum": [[1, 3]]}
        box.replay(2)
        assert reported() == {"charge_sum": [[1, 1]], "amount_sum": [[1, 1], [3, 3]]}
        box.replay(1)
        box.replay(3)
        assert box.query("select n, charge_sum, amount_sum from totals") == [
            {"n": 3, "charge_sum": 3, "amount_sum": 30}
        ]
        assert reported() == {}
