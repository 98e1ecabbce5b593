"""A replay or release sends a keyed sink's destinations only the rows that they lack."""

import pytest

from ratchet import Accumulate, First, Json, Pipeline, Topic, Upsert
from ratchet.operate.delivery.destinations import How, attach, detach
from ratchet.operate.delivery.skip_row import skip_row
from ratchet.testing import Record

from .recording import Recording, recorded

KEY = "id string not null"
SINKS = {
    "first": lambda columns, to: First("state", key=KEY, columns=columns, to=to),
    "upsert": lambda columns, to: Upsert("state", key=KEY, columns=columns, order="v", to=to),
    "accumulate": lambda columns, to: Accumulate("state", key=KEY, sum=columns, to=to),
}


def spec_of(to, kind="first", columns="v bigint", source=None):
    topic = Topic("t", value=Json(f"id string, {source or columns}"))
    return Pipeline(name="keys", source=topic, sinks=[SINKS[kind](columns, to)])


def rows(**values):
    return [{"id": key, "v": value} for key, value in values.items()]


class Observer:
    """A destination and the operator's commands for it."""

    def __init__(self, directory):
        self.to, self._directory, self._seen = Recording.at(directory), directory, 0

    def received(self):
        """Return the keys that arrived since the last call, with a minus sign before deletions."""
        new = recorded(self._directory)[self._seen :]
        self._seen += len(new)
        return " ".join(("" if row["_txid"] else "-") + row["id"] for entry in new for row in entry["rows"])

    def detach(self, box):
        detach(box._ledger, "keys", self.to.address, "test", "me")

    def attach(self, box, how=How.ON):
        attach(box._ledger, box.spec, self.to.address, how, "test", "me", box._open)

    def skip(self, box, key):
        skip_row(box._ledger, box.spec, self.to.address, {"id": key}, "test", "me", box._open)


@pytest.fixture
def out(tmp_path):
    return Observer(tmp_path)


@pytest.mark.all
@pytest.mark.parametrize("kind", SINKS)
def test_replay_sends_only_changes(sandbox, out, kind):
    box = sandbox(spec_of(out.to, kind), deliver=True)
    unset = 0 if kind == "upsert" else None
    box.commit(rows(a=1, b=2, c=3, d=unset))
    box.commit(rows(a=5, e=6))
    out.received()
    box.replay(1)
    assert out.received() == ""
    box.replay(1, rows(a=1, b=-2, f=3, d=unset))
    assert out.received() == "b -c f"
    assert box.verify() == []


@pytest.mark.all
@pytest.mark.parametrize(
    ("kind", "old", "new"),
    [
        ("decimal(10,2)", "1.50", "-1.50"),
        ("double", "0.1", "0.10000000000000002"),
        ("json", "[1.0]", "[1.00]"),
        ("string", '""', "null"),
        ("array<string>", '["NULL"]', "[null]"),
    ],
)
def test_small_differences_are_changes(sandbox, out, monkeypatch, kind, old, new):
    monkeypatch.setenv("PGOPTIONS", "-c extra_float_digits=-3")
    box = sandbox(spec_of(out.to, columns=f"v {kind}"), deliver=True)
    record = '{{"id": "{}", "v": {}}}'.format
    box.commit([record("a", old), record("b", old)])
    out.received()
    box.replay(1, [record("a", old), record("b", new)])
    assert out.received() == "b"


@pytest.mark.all
def test_release_omits_rows_that_lose(sandbox, out):
    box = sandbox(spec_of(out.to, "upsert", source="v int"), deliver=True)
    box.commit(rows(a=1, b=1) + rows(a=-(2**40), b=2**40))
    out.received()
    box.deploy(spec_of(out.to, "upsert"))
    box.release(1)
    assert out.received() == "b"


@pytest.mark.all
def test_catch_up_mixes_commits_and_replays(sandbox, out):
    box = sandbox(spec_of(out.to), deliver=True)
    box.commit(rows(a=1, b=2, c=3))
    out.received()
    out.detach(box)
    box.commit(rows(a=9, d=4))
    box.replay(1, rows(a=1, b=7, c=3))
    box.replay(1)
    box.replay(2)
    out.attach(box)
    assert out.received() == "b d"


@pytest.mark.all
@pytest.mark.parametrize("gap", ["from here", pytest.param("added later", marks=pytest.mark.all)])
def test_replay_fills_a_gap_once(sandbox, out, gap):
    box = sandbox(spec_of(out.to if gap == "from here" else ()), deliver=True)
    if gap == "from here":
        out.detach(box)
    box.commit(rows(a=1, b=2))
    box.replay(1)
    if gap == "from here":
        out.attach(box, How.FROM_HERE)
    else:
        box.deploy(spec_of(out.to))
    box.commit(rows(c=3))
    assert out.received() == "c"
    for txid, expected in [(2, ""), (1, "a b"), (1, "")]:
        box.replay(txid)
        assert out.received() == expected


@pytest.mark.all
def test_rebuild_closes_the_gap(sandbox, out):
    box = sandbox(spec_of(()), deliver=True)
    box.commit(rows(a=1, b=2))
    box.deploy(spec_of(out.to))
    out.attach(box, How.ANEW)
    assert out.received() == "a b"
    box.replay(1)
    assert out.received() == ""


@pytest.mark.all
@pytest.mark.parametrize("cause", ["earlier release", "damaged log"])
def test_commit_without_a_log_sends_all_keys(sandbox, out, monkeypatch, cause):
    box = sandbox(spec_of(out.to), deliver=True)
    box.commit(rows(a=1, b=2))
    out.received()
    out.detach(box)
    with monkeypatch.context() as patch:
        if cause == "earlier release":
            patch.setattr("ratchet.sinks.revisions.changed_keys.COUNT", "unknown")
        box.replay(1, rows(a=1, c=2))
    box.query("delete from ratchet.exchanged where changed")
    out.attach(box)
    assert out.received() == "a -b c"


@pytest.mark.all
def test_new_column_sends_all_keys_once(sandbox, out):
    box = sandbox(spec_of(out.to), deliver=True)
    box.commit(rows(a=1, b=2))
    out.received()
    box.deploy(spec_of(out.to, columns="v bigint, note string"))
    for expected in ("a b", ""):
        box.replay(1)
        assert out.received() == expected


@pytest.mark.all
def test_skipped_row_is_sent_once_corrected(sandbox, out):
    box = sandbox(spec_of(out.to), deliver=True)
    out.detach(box)
    box.commit(rows(a=1, b=2))
    out.skip(box, "b")
    out.attach(box)
    assert out.received() == "a"
    for value, expected in [(2, ""), (3, "b"), (3, "")]:
        box.replay(1, rows(a=1, b=value))
        assert out.received() == expected


@pytest.mark.all
def test_skipped_deletion_is_offered_again(sandbox, out):
    topic = Topic("t", key="id string", value=Json("v bigint"), tombstones="delete")
    sink = Upsert("state", key=KEY, columns="v bigint", to=out.to)
    box = sandbox(Pipeline(name="keys", source=topic, sinks=[sink]), deliver=True)
    box.commit([Record({"v": 1}, key) for key in "ab"])
    out.detach(box)
    box.commit([Record(None, "a"), Record(None, "b"), Record({"v": 1}, "c")])
    out.skip(box, "b")
    out.attach(box)
    assert out.received() == "a b -a c"
    box.replay(2)
    assert out.received() == "-b"
