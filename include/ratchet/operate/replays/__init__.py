"""Selecting, previewing and queueing replays and releases."""
