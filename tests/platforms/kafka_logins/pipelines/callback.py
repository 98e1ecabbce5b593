"""Reads with a token callback and delivers with a single-quoted JAAS line."""

from ratchet import KafkaTopic

from . import copying

PIPELINE = copying("callback", to=KafkaTopic("callback-out", kafka="single_quotes"))
