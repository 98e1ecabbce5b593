"""Two routes: a changelog with totals of its current rows, and a log with other columns."""

from ratchet import Accumulate, Append, Arrivals, Json, Pipeline, Route, Topic, Upsert
from tests.proof.campaign.deployed import deployed

_ACCOUNT, _ORDER = "owner string, balance bigint", "k string, v bigint, note string"


def _version(transform: str) -> Pipeline:
    accounts = Route(
        Topic("mirror_accounts", key="id bigint", value=Json(_ACCOUNT), tombstones="delete"),
        transform=f"tests.proof.campaign.option_shapes:{transform}",
        sinks=[
            Upsert("mirror_last", key="id bigint", columns=_ACCOUNT),
            Accumulate("mirror_owners", of="mirror_last", key="owner string", sum="balance bigint", count="n"),
            Accumulate("mirror_total", of="mirror_last", sum="balance bigint", count="n"),
        ],
    )
    orders = Route(
        Topic("mirror_orders", value=Json(_ORDER)),
        transform="tests.proof.campaign.option_shapes:log",
        sinks=[Append("mirror_rows", columns=_ORDER)],
    )
    return Pipeline(
        name="mirror",
        runs=Arrivals(),
        routes=[orders, accounts],
        max_records=40_000,
        slice_records=20_000,
        max_in_flight=2,
        lease_seconds=10,
        timeout_seconds=900,
    )


VERSIONS = _version("balances"), _version("debts")
PIPELINE = deployed(VERSIONS)
