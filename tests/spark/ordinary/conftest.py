import os

import pytest

from ratchet.testing.frames import local_session

CLASSIC = "RATCHET_TEST_CLASSIC_SESSION"


@pytest.fixture(scope="module")
def spark(request):
    return local_session() if os.environ.get(CLASSIC) else request.getfixturevalue("session")
