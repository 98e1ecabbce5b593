"""Reads with Kerberos and publishes with a PEM pair."""

from ratchet import KafkaTopic

from . import copying

PIPELINE = copying("keytab", into=KafkaTopic("keytab-out", kafka="pem_pair"))
