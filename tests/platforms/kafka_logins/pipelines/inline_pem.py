"""Reads with an inline key and delivers with PKCS12 stores."""

from ratchet import KafkaTopic

from . import copying

PIPELINE = copying("inline_pem", to=KafkaTopic("inline_pem-out", kafka="pkcs12"))
