"""Token callbacks for managed Kafka services. Each uses the default cloud credentials of the calling process."""

from __future__ import annotations

import base64
import json
import os
import time
from datetime import UTC
from importlib import import_module
from types import ModuleType

from ratchet.errors import BrokerUnreachable, SettingsError

MSK, GOOGLE = f"{__name__}.msk", f"{__name__}.google"
MODULES = {MSK: ("aws_msk_iam_sasl_signer",), GOOGLE: ("google.auth", "google.oauth2")}
"""The modules that each callback imports when it is called."""
_GOOGLE_PRINCIPAL = "GOOGLE_MANAGED_KAFKA_AUTH_PRINCIPAL"


def msk(region: str | None) -> tuple[str, float]:
    """Return an IAM token for Amazon MSK and its expiry."""
    if not region:
        raise SettingsError(
            "An Amazon MSK token needs a region. Set sasl.oauthbearer.config to one, such as us-east-1."
        )
    signer = _require("aws_msk_iam_sasl_signer.MSKAuthTokenProvider", "aws-msk-iam-sasl-signer-python")
    credentials = import_module("botocore.session").Session().get_credentials()
    if credentials is None:
        raise BrokerUnreachable(
            "found no AWS credentials for Amazon MSK. Give every Airflow and Spark host an IAM role."
        )
    provider = import_module("botocore.credentials").CredentialProvider()
    provider.load = credentials.get_frozen_credentials
    token, expiry_ms = signer.generate_auth_token_from_credentials_provider(region, provider)
    # A signature expires with the role's credentials, which may be replaced only five minutes before their end.
    return token, min(expiry_ms / 1000, time.time() + 300)


def google(principal: str | None) -> tuple[str, float]:
    """Return a token for Google's Managed Service for Apache Kafka and its expiry."""
    auth = _require("google.auth", "google-auth")
    try:
        credentials, _ = auth.default(scopes=["https://www.googleapis.com/auth/cloud-platform"])
    except auth.exceptions.DefaultCredentialsError:
        raise BrokerUnreachable(
            "found no valid Google credentials for Kafka. Give every Airflow and Spark host a service account, or set "
            "GOOGLE_APPLICATION_CREDENTIALS there."
        ) from None
    credentials.refresh(import_module("google.auth.transport.requests").Request())
    subject = principal or os.environ.get(_GOOGLE_PRINCIPAL) or getattr(credentials, "service_account_email", None)
    if not subject:
        raise SettingsError("The Google credentials name no account. Set sasl.oauthbearer.config to their principal.")
    expiry = credentials.expiry.replace(tzinfo=UTC).timestamp()
    claims = {"iss": "Google", "sub": subject, "scope": "kafka", "iat": time.time(), "exp": expiry}
    # The service expects a JWT with the access token in place of the signature.
    parts = json.dumps({"typ": "JWT", "alg": "GOOG_OAUTH2_TOKEN"}), json.dumps(claims), credentials.token
    return ".".join(base64.urlsafe_b64encode(part.encode()).decode().rstrip("=") for part in parts), expiry


def _require(module: str, distribution: str) -> ModuleType:
    try:
        return import_module(module)
    except ImportError as error:
        raise SettingsError(
            f"This Kafka login needs {distribution} ({error}). Install with: pip install {distribution}"
        ) from error
