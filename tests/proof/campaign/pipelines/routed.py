"""Rows go to one of two topics. It is a pipeline of its own because such a destination refuses every replay."""

from ratchet import Append, Arrivals, Json, KafkaTopics, Pipeline, Topic
from tests.proof.campaign.deployed import deployed
from tests.proof.campaign.shapes import ROUTES

_FIRST = Pipeline(
    name="routed",
    runs=Arrivals(),
    source=Topic("routed", value=Json("k string, v bigint, note string")),
    transform="tests.proof.campaign.arrow_shapes:routed",
    sinks=[Append("routed_rows", columns="k string, v bigint, route string", to=KafkaTopics(ROUTES, by="route"))],
    on_bad_row="dead_letter",
    max_records=40_000,
    slice_records=20_000,
    max_in_flight=2,
    lease_seconds=10,
    timeout_seconds=900,
    max_failures=100_000,
)
VERSIONS = (_FIRST, _FIRST.model_copy(update={"transform": "tests.proof.campaign.shapes:routed_swapped"}))
PIPELINE = deployed(VERSIONS)
