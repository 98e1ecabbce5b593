"""Runs that succeed only when their replays and loads are done: backfills, replays by date, and cleared runs."""
