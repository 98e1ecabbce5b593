"""The checkout's sample job is correct without the demo."""

import pytest

from ratchet.spec.loading import load_pipeline
from ratchet.testing import run

FLIGHT = dict(month=1, time_hour="2013-01-01T10:00:00Z", minute=5, carrier="UA", flight=1, origin="EWR", dest="IAH")


@pytest.mark.slow
def test_delays_and_dead_letters(session):
    records = [
        *(FLIGHT | {"dep_delay": minutes} for minutes in (7, -2, None)),
        FLIGHT | {"dest": "EWR"},
        FLIGHT | {"carrier": None, "flight": None, "dest": "EWR"},
    ]
    result = run(load_pipeline("flights"), records, spark=session)
    assert [row["dep_delay"] for row in result["flights"]] == [7, -2, None]
    assert [(row["delay_sum"], row["departures"]) for row in result["delay_by_carrier_month"]] == [(7, 2)]
    assert result.dead_letters == {3: "a flight from EWR to itself", 4: "a flight without carrier"}
