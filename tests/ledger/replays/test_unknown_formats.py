"""Rows whose format is unknown cannot be checked for lost values, so only the operator can replace them."""

import pytest

from ratchet import Append, Json, Pipeline, Route, Topic
from ratchet.errors import ReplayLoss
from ratchet.operate.replays import replay
from ratchet.testing import Record
from tests.formats.lines import Lines
from tests.ledger.erasure.sandbox import ErasingSandbox

from . import test_losses
from .test_losses import column, refusal, shop

loaded = test_losses.loaded
UNKNOWN = "the format that loaded it is unknown"
RECORDS = [{"id": 1, "v": 5}, {"id": 2, "v": 2**40}]


def forget_formats(box):
    """Leave the ledger like one whose code was replaced before revision 0012."""
    box.query("delete from ratchet.code_versions")


@pytest.mark.slow
def test_a_replay_needs_consent_once(loaded):
    box = loaded(shop(Json("id int, v int")), RECORDS)
    forget_formats(box)
    box.deploy(shop(Json("id int, v bigint")))
    refusal(box, f"{UNKNOWN}.*`ratchet replay shop --from 1 --accept-loss .*--to")
    box.replay(1, accept_loss=True)
    assert column(box, "id") == [1, 2]
    box.deploy(shop(Json("id int, v bigint, w int")))
    box.replay(1)


@pytest.mark.slow
def test_the_deployed_format_is_never_unknown(loaded):
    box = loaded(shop(Json("id int, v int")), RECORDS)
    forget_formats(box)
    box.deploy(box.spec)
    box.deploy(shop(Json("id int, v bigint")))
    box.replay(1)
    assert column(box, "id") == [1, 2]


@pytest.mark.slow
def test_a_removed_custom_format_is_unknown(loaded):
    box = loaded(shop(Lines("id string"), "id string"), [b'{"id": "a"}'])
    box.deploy(shop(Json("id string"), "id string"))
    refusal(box, UNKNOWN)


@pytest.mark.slow
def test_a_release_needs_consent(loaded):
    box = loaded(shop(Json("id int, v int")), RECORDS)
    forget_formats(box)
    box.deploy(shop(Json("id int, v bigint")))
    with pytest.raises(ReplayLoss, match=f"{UNKNOWN}.*`ratchet release shop --from 1 --to 1 --accept-loss"):
        box.release(1)
    assert column(box, "id") == [1]
    box.release(1, accept_loss=True)
    assert column(box, "id") == [1, 2]


@pytest.mark.slow
def test_an_erasure_needs_no_earlier_format(postgres):
    with ErasingSandbox(shop(Json("id int"), keep_records="forever"), postgres.ledger_url) as box:
        box.commit(RECORDS)
        forget_formats(box)
        box.deploy(shop(Json("id int, w int"), keep_records="forever"))
        box.erase_records(id=1)
        box.commit()
        assert column(box, "id") == [2]


@pytest.mark.slow
def test_a_replaced_format_matters_only_for_the_dead_letters_that_are_now_loaded(loaded):
    box = loaded(first := shop(Json("id int, v int")), RECORDS)
    unknown = box.spec.code_hash
    box.deploy(shop(Json("id int, v int, w int")))
    box.replay(1)
    box.query("delete from ratchet.code_versions where code_hash = %s", [unknown])
    box.replay(1)
    box.deploy(first.model_copy(update={"source": Topic("shop", value=Json("id int, v bigint, w int"))}))
    refusal(box, UNKNOWN)


@pytest.mark.slow
def test_a_topic_that_had_no_route_has_nothing_to_lose(loaded):
    def spec(*topics):
        routes = [Route(Topic(name, value=Json("id int")), sinks=[Append(name, columns="id int")]) for name in topics]
        return Pipeline(name="shop", routes=routes)

    box = loaded(spec("a", "t"), [Record({"id": 1}, topic="a"), Record({"id": 2}, topic="t")])
    box.deploy(spec("a"))
    replay.ask(box._ledger, box.spec, 1, 1, "a test", "me")
    box.commit()
    assert len(box.query("table ratchet.dead_letters")) == 1
    box.deploy(spec("a", "t"))
    box.replay(1)
    assert column(box, "id") == [2] and box.query("table ratchet.dead_letters") == []
