"""Functions for `oauth_cb`."""

import time

import requests


def token(config: str) -> tuple[str, float]:
    url, secret = config.split()
    requested_at = int(time.time())
    response = requests.post(url, {"grant_type": "client_credentials"}, auth=("ann", secret), timeout=30)
    if not response.ok:
        raise RuntimeError(f"no token for {secret}")
    return response.json()["access_token"], requested_at + response.json()["expires_in"]
