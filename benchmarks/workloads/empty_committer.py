"""The measured committer. It has a module of its own because each commit hashes that module's imports."""

from ratchet.participants import Batch


def do_nothing(batch: Batch) -> None:
    """Leave the batch unread."""
