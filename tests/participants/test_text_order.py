"""An Upsert stops where its text order would keep an older row, and loads texts that sort by their meaning."""

import pytest

from ratchet import Json, Pipeline, Topic, Upsert
from ratchet.errors import UnsortableOrder

from .readers import tuples


def ordered(kind="string", name="latest", **options):
    sink = Upsert(name, key="id int", columns=f"v {kind}, n int", order="v")
    source = Topic("t", value=Json(f"id int, v {kind}, n int", **options))
    return Pipeline(name="t", source=source, sinks=[sink], on_bad_row="dead_letter")


def records(*texts, key=1):
    return [{"id": key, "v": text, "n": n} for n, text in enumerate(texts)]


@pytest.mark.parametrize(
    "texts",
    [
        ("9", "10"),
        ("9.5", "10.1"),
        ("-2", "-1"),
        ("28/02/2026 10:00", "01/03/2026 10:00"),
        ("Sat, 28 Feb 2026 10:00:00 GMT", "Mon, 02 Mar 2026 10:00:00 GMT"),
        ("Mar 31, 2026", "Apr 1, 2026"),
        ("2026-9-30", "2026-10-1"),
        ("2026-03-02 11:00 AM", "2026-03-02 01:00 PM"),
        ("2026-03-02T09:00:00Z", "2026-03-02T09:00:00.250Z"),
        ("2026-10-25T02:30:00+02:00", "2026-10-25T02:10:00+01:00"),
    ],
)
def test_text_that_sorts_wrongly_is_refused(sandbox, texts):
    box = sandbox(ordered())
    with pytest.raises(UnsortableOrder, match="record t-0 offset [01]: sink 'latest': its order v is a string with"):
        box.commit(records(*texts))
    assert tuples(box, "select * from latest") == tuples(box, "select * from ratchet.dead_letters") == []


@pytest.mark.slow(except_first=True)
@pytest.mark.parametrize(
    "texts",
    [
        ("0999", "1000"),
        ("1772442000000", "1772442000001"),
        ("1.25", "1.5"),
        ("01HZX3K9", "01HZX3KA"),
        ("2026/02/28 10:00", "2026/03/01 09:00"),
        ("26-02-28", "26-03-01"),
        ("2026-03-02T09:00:00.250Z", "2026-03-02T09:00:01Z"),
        ("2026-03-28T12:00:00+01:00", "2026-03-29T12:00:00+02:00"),
        ("2026-02-30T12:00:00Z", "2026-02-31T12:00:00Z"),
    ],
)
def test_text_that_sorts_by_its_meaning_loads(sandbox, texts):
    box = sandbox(ordered())
    box.commit([*records(*texts), *records(None, key=3)])
    box.commit(records(*texts, key=2))
    assert tuples(box, "select id, n from latest order by id") == [(1, 1), (2, 1)]


def test_times_of_different_keys_are_not_compared(sandbox):
    box = sandbox(ordered())
    box.commit([*records("2026-03-02T09:00:00Z"), *records("2026-03-02T10:00:00+02:00", key=2)])
    assert tuples(box, "select count(*) from latest") == [(2,)]


def test_longer_number_is_refused_until_a_new_sink_has_numbers(sandbox):
    box = sandbox(ordered())
    box.commit([*records("9"), *records("3", key=2)])
    box.replay(1)
    with pytest.raises(UnsortableOrder, match="offset 2: .*bigint or decimal.*new name"):
        box.commit(records("10"))
    box.deploy(ordered("decimal(18,0)", "latest_v2"))
    box.commit()
    box.replay(1)
    assert tuples(box, "select id, v from latest_v2 order by id") == [(1, 10), (2, 3)] and box.verify() == []
