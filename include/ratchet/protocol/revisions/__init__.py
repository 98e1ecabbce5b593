"""Replays and releases: their queue, their eligibility and their effect on committed results."""
