"""Applies the callback allowlist of Airflow's Kafka provider, so that editing a connection cannot run any code."""

from __future__ import annotations

from collections.abc import Mapping

from ratchet.errors import SettingsError
from ratchet.source.token_callback import CALLBACK


def check_callback(properties: Mapping[str, str]) -> None:
    """Raise SettingsError if the properties name a function that Airflow's configuration does not list."""
    if CALLBACK not in properties:
        return
    from airflow.configuration import conf

    allowlist = conf.get("apache_kafka", "callback_allowlist", fallback="") or ""
    if properties[CALLBACK] not in {path.strip() for path in allowlist.split(",")}:
        raise SettingsError(
            f"{CALLBACK} {properties[CALLBACK]} is not allowed. Add it to [apache_kafka] callback_allowlist in "
            "Airflow's configuration (AIRFLOW__APACHE_KAFKA__CALLBACK_ALLOWLIST)."
        )
