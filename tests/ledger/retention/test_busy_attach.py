"""`attach` succeeds although the pipeline commits while it runs."""

import pytest

from ratchet import Append, Files
from ratchet.destinations.custom.client import CustomClient
from ratchet.operate.delivery.destinations import How
from tests.participants.recording import Recording, recorded

from .sandbox import COLUMNS, records


@pytest.mark.all
def test_from_here_delivers_a_concurrent_commit(sandbox, tmp_path, monkeypatch):
    def restart_and_commit(*arguments):
        monkeypatch.undo()
        moved = CustomClient.restart(*arguments)
        box.commit(records(2))
        return moved

    custom = Recording.at(tmp_path)
    box = sandbox(Append("plain", columns=COLUMNS, to=[custom, Files(str(tmp_path / "copy"))]))
    box.detach(custom)
    box.commit(records(1))
    monkeypatch.setattr(CustomClient, "restart", restart_and_commit)
    box.attach(custom, How.FROM_HERE)
    box.commit(records(3))
    assert [row["id"] for entry in recorded(tmp_path) for row in entry["rows"]] == [2, 3]
