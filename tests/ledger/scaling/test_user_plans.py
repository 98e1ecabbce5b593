"""Gates keep their answers and their index lookups when their plans are inspected."""

from contextvars import copy_context

import pytest
from sqlalchemy import event
from structlog.testing import capture_logs

from ratchet import Append, Committer, Condition, Json, Pipeline, Topic
from ratchet.errors import Refused
from ratchet.logs import open_steps
from ratchet.testing import Sandbox
from tests.ledger.scaling.plan_rows import counting_rows

ROWS = 300
PRODUCTS = "create table products as select generate_series(0, 200000) k; alter table products add primary key (k)"
JOIN = "not exists (select from s where not exists (select from u where u.k = s.k))"
LOOKUP = "not exists (select from s where not exists (select from products p where p.k = s.k))"


def sandbox(postgres, setup="", **options):
    sinks = [Append(name, columns="k int") for name in "su"]
    spec = Pipeline(name="plans", source=Topic("t", value=Json("k int")), sinks=sinks, **options)
    return Sandbox(spec, postgres.ledger_url, setup=setup)


def commit(box, first=0):
    box.commit([{"k": k} for k in range(first, first + ROWS)])


def commit_early(batch):
    batch.execute("select from s where _txid = 1; commit")


def test_gate_joins_sinks_and_searches_a_large_table(postgres):
    with sandbox(postgres, PRODUCTS, gates=[Condition("known", f"{JOIN} and {LOOKUP}")]) as box:
        commit(box)
        box.query("analyze")
        with counting_rows() as counts:
            commit(box)
        assert counts.total() < 30 * ROWS, counts.most_common(1)
        with pytest.raises(Refused, match="is false"):
            commit(box, first=-1)


@pytest.mark.parametrize(
    ("mismatches", "warns"),
    [
        ("select from s where 1 <> (select count(*) from u where u.k = s.k)", True),
        (
            "select from s left join (select k, count(*) n from u group by k) g using (k) where n is distinct from 1",
            False,
        ),
    ],
    ids=["subquery", "join"],
)
def test_correlated_subquery_is_reported(postgres, monkeypatch, mismatches, warns):
    monkeypatch.setattr("ratchet.protocol.user_plans.WARNING_ROWS", ROWS)
    with sandbox(postgres, gates=[Condition("one each", f"not exists ({mismatches})")]) as box, capture_logs() as logs:
        commit(box)
    assert any("gate 'one each' may be slow" in entry["event"] for entry in logs) == warns


def test_invalid_gate_reports_its_own_error(postgres):
    with sandbox(postgres, gates=[Condition("typo", "exists (select missing from s)")]) as box:
        with pytest.raises(Refused, match='cannot be evaluated: column "missing"'):
            commit(box)


def test_inspection_runs_no_second_statement(postgres):
    with sandbox(postgres, committers=[Committer(f"{__name__}:commit_early")]) as box:
        with pytest.raises(Refused, match="multiple commands"):
            commit(box)
        assert not box.query("select from s")


def test_statements_run_in_named_progress_steps(postgres):
    steps, seen = [], set()
    with sandbox(postgres, gates=[Condition("joined", JOIN)]) as box:
        event.listen(box._ledger.engine, "before_cursor_execute", lambda *_: seen.update(steps))
        context = copy_context()
        context.run(open_steps.set, steps)
        context.run(commit, box)
    assert {"evaluating gate 'joined'", "waiting for the commit lock"} <= seen and not steps
