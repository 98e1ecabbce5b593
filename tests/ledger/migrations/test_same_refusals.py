"""`ratchet migrate`, `Sandbox` and `ratchet.testing.run` refuse the same specs, with the same messages."""

import sys
from datetime import timedelta

import pytest

from ratchet import (
    Accumulate,
    Append,
    Debezium,
    Files,
    First,
    Json,
    KafkaTopic,
    Periods,
    Pipeline,
    Route,
    Sql,
    Topic,
    Upsert,
    testing,
)
from ratchet.errors import NotMigrated, SpecError
from ratchet.testing import Sandbox
from tests.ledger.running import here

VALUE = Json("id int not null, amount int, at timestamp not null")
KEY, AMOUNT = "id int not null", "amount int"
LATEST, UNIQUE = Upsert("latest", key=KEY, columns=AMOUNT, order="amount"), First("firsts", key=KEY, columns=AMOUNT)
SUM, ROWS = Accumulate("totals", sum=AMOUNT), Append("sales", columns=AMOUNT)
CHANGES = Debezium("amount int", envelope="lsn bigint from source.lsn")
BY_LSN = Upsert("latest", key=KEY, columns="amount int, lsn bigint", order="lsn")
WIDE = ", ".join(f"c{number} int" for number in range(1_600))
WRITER = """
from ratchet import First, Json, KafkaTopic, Pipeline, Topic
sink = First("ids", key="id int not null", to=KafkaTopic("changelog"))
PIPELINE = Pipeline(name="writer", source=Topic("raw", value=Json("id int not null")), sinks=[sink])
"""


def shop(*sinks, topic="t", value=VALUE, key=None, **fields):
    return Pipeline(name="shop", source=Topic(topic, value=value, key=key), sinks=sinks, **fields)


def monthly():
    transform = Sql(months="select trunc(at, 'month') as month from records")
    return shop(Accumulate("months", key="month date", count="n"), transform=transform, timezone="Europe/Berlin")


def hourly(**zone):
    return shop(
        ROWS, timezone="Asia/Kolkata", close=Periods("at", every=timedelta(hours=1), lateness=timedelta(0), **zone)
    )


@pytest.fixture
def project(tmp_path, monkeypatch):
    """A project with one other pipeline, which publishes the changelog of a keyed sink."""
    package = tmp_path / "refusal_specs"
    package.mkdir()
    (package / "__init__.py").touch()
    (package / "writer.py").write_text(WRITER)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setenv("RATCHET_PIPELINES", package.name)
    yield
    for name in (package.name, f"{package.name}.writer"):
        sys.modules.pop(name, None)


@pytest.fixture
def with_ledger():
    return True


@pytest.fixture
def command(ledger_url, monkeypatch):
    def command(spec):
        monkeypatch.setattr("ratchet.spec.loading.load_pipeline", lambda _: spec)
        code, _, errors = here(["migrate", "shop"], {"RATCHET_LEDGER_URL": ledger_url})
        return " ".join(errors.split()) if code else None

    return command


def refusal(call):
    try:
        call()
    except (SpecError, NotMigrated) as error:
        return str(error).removesuffix(".")
    return None


SPECS = {
    "sum beside an Upsert": (shop(LATEST, SUM), "versions that 'latest' replaces"),
    "sum of an Upsert": (shop(LATEST, Accumulate("totals", of="latest", sum=AMOUNT)), None),
    "sum beside a First": (shop(UNIQUE, SUM), "duplicates that 'firsts' drops"),
    "sum of records": (shop(UNIQUE, Accumulate("totals", of="records", sum=AMOUNT)), None),
    "route": (Pipeline(name="shop", routes=[Route(source=Topic("t", value=VALUE), sinks=[UNIQUE, SUM])]), "duplicates"),
    "UTC months": (monthly(), "in UTC, but the pipeline's dates are in Europe/Berlin"),
    "UTC hours": (hourly(), "aligned with midnight UTC"),
    "local hours": (hourly(timezone="Asia/Kolkata"), None),
    "too wide": (shop(Append("wide", columns=WIDE), value=Json(WIDE)), "PostgreSQL allows 1,600"),
    # A sandbox replaces the topics, on which these verdicts or their remedies depend.
    "changelog": (shop(SUM, topic="changelog"), "the changelog of sink 'ids' in pipeline writer"),
    "other topic": (shop(SUM), None),
    "log order": (shop(BY_LSN, topic=["a", "b"], value=CHANGES, key=KEY), "Set order to a version column"),
}


@pytest.mark.slow(except_first=True)
@pytest.mark.usefixtures("project")
@pytest.mark.parametrize("case", SPECS)
def test_every_entry_point_gives_the_commands_verdict(postgres, command, case):
    spec, problem = SPECS[case]

    def enter():
        with Sandbox(spec, postgres.ledger_url):
            pass

    with Sandbox(shop(Append("earlier", columns=AMOUNT)), postgres.ledger_url) as box:
        calls = enter, lambda: box.deploy(spec), lambda: testing.run(spec, []), lambda: testing.check(spec, [])
        (verdict,) = {refusal(call) for call in calls}
    if problem is None:
        assert (verdict, command(spec)) == (None, None)
    else:
        assert problem in verdict
        assert verdict in command(spec)


def appending(kind="int", name="sales", **destination):
    return shop(Append(name, columns=f"amount {kind}", **destination))


def changes(folder):
    files, topic = Files(str(folder)), KafkaTopic("out")
    return {
        "added max": (shop(SUM), shop(Accumulate("totals", sum=AMOUNT, max=AMOUNT)), "only later transactions"),
        "max in a new sink": (shop(SUM), shop(SUM, Accumulate("largest", max=AMOUNT)), None),
        # A sandbox removes the destinations, on which these verdicts depend.
        "widened": (appending(), appending("bigint"), None),
        "widened with a copy": (appending(to=files), appending("bigint", to=files), "expects the old type"),
        "widened direct": (appending(into=files), appending("bigint", into=files), "cannot become amount bigint"),
        "unchanged direct": (appending(into=files), appending(into=files), None),
        "made direct": (appending(), appending(into=files), "has its rows in PostgreSQL"),
        "no longer direct": (appending(into=files), appending(), "would not find them in PostgreSQL"),
        "added copy": (appending(), appending(to=topic), None),
        "moved copy": (appending(to=files), appending(name="other", to=files), "already belongs to sink 'sales'"),
    }


@pytest.mark.slow(except_first=True)
@pytest.mark.parametrize("case", changes("/lake"))
def test_deploy_gives_the_commands_verdict_on_a_change(postgres, tmp_path, monkeypatch, case):
    before, after, problem = changes(tmp_path)[case]
    record = {"id": 1, "amount": 5, "at": "2026-01-01T00:00:00Z"}
    with Sandbox(before, postgres.ledger_url) as box:
        box.commit([record])
        verdict = refusal(lambda: box.deploy(after))
        # After a refusal, the previous spec goes on.
        box.commit([record])
        assert box.verify() == [] and box.query("table ratchet.destinations") == []
    assert not any(tmp_path.iterdir())
    with Sandbox(before, postgres.ledger_url, deliver=True) as real:
        real.commit([record])
        monkeypatch.setattr("ratchet.spec.loading.load_pipeline", lambda _: after)
        code, _, errors = here(["migrate", "shop"], {"RATCHET_LEDGER_URL": real.url})
    assert (verdict is not None, code != 0) == (problem is not None,) * 2, (verdict, errors)
    assert problem is None or problem in verdict
