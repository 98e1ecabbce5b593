"""An upgrade takes the raw records of dead letters from a reader role, even one that the ledger does not remember."""

import pytest

from ratchet.operate.migrate import migrate
from tests.ledger.test_roles import roles as roles

from .releases import extract, python
from .test_periods import RELEASE

OLD_MIGRATION = "import sys; from ratchet.operate.migrate import migrate; migrate(sys.argv[1], [], *sys.argv[2:])"


@pytest.mark.all
def test_upgrade_hides_raw_records(roles, tmp_path):
    owner, messages = roles.url(roles.owner), []
    python(extract(RELEASE, tmp_path, "include/ratchet"), "-c", OLD_MIGRATION, owner, roles.pipeline, roles.reader)
    assert not roles.is_refused(roles.reader, "select value from ratchet.dead_letters")
    migrate(owner, [], say=messages.append)
    assert f"role {roles.reader} can no longer read the key, value and headers of dead letters" in messages
    assert roles.is_refused(roles.reader, "select value from ratchet.dead_letters")
    assert not roles.is_refused(roles.reader, 'select "offset", error from ratchet.dead_letters')
    assert not roles.is_refused(roles.pipeline, "select value from ratchet.dead_letters")
