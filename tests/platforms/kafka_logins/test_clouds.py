"""The tokens for Amazon MSK and Google, made by their libraries from dummy credentials, as the broker receives them."""

import base64
import json
import os
import time
from urllib.parse import parse_qsl, urlsplit

import pytest

from ratchet.source import cloud_tokens

from .clients import check_all
from .cluster import SECRET

pytestmark = pytest.mark.all


@pytest.fixture(autouse=True)
def dummy_credentials(cluster, monkeypatch, tmp_path):
    for name in [name for name in os.environ if name.startswith(("AWS_", "GOOGLE_"))]:
        monkeypatch.delenv(name)
    account = {
        "type": "service_account",
        "project_id": "test",
        "client_email": "ann@example.test",
        "token_uri": cluster.identity.url,
        "private_key": (cluster.files / "client.key").read_text(),
    }
    (tmp_path / "account.json").write_text(json.dumps(account))
    for name, value in {
        "AWS_ACCESS_KEY_ID": "dummy",
        "AWS_SECRET_ACCESS_KEY": SECRET,
        "AWS_SESSION_TOKEN": "session",
        "AWS_CONFIG_FILE": os.devnull,
        "AWS_SHARED_CREDENTIALS_FILE": os.devnull,
        "AWS_ENDPOINT_URL": cluster.identity.url,
        "AWS_EC2_METADATA_DISABLED": "true",
        "GOOGLE_APPLICATION_CREDENTIALS": str(tmp_path / "account.json"),
        "NO_GCE_CHECK": "true",
    }.items():
        monkeypatch.setenv(name, value)


def received_parts(cluster, caplog) -> list[str]:
    token = (cluster.home / "tokens").read_text().split()[-1]
    assert token not in caplog.text
    return [base64.urlsafe_b64decode(part + "==").decode() for part in token.split(".")]


def test_msk_gets_a_signed_request(cluster, topic, caplog):
    changes = {"oauth_cb": cloud_tokens.MSK, "sasl.oauthbearer.config": "eu-west-1"}
    check_all(cluster.plain, cluster.properties("cloud", changes), topic)
    (url,) = received_parts(cluster, caplog)
    query = dict(parse_qsl(urlsplit(url).query))
    assert (query["Action"], query["X-Amz-Security-Token"]) == ("kafka-cluster:Connect", "session")
    assert query["X-Amz-Credential"] == f"dummy/{query['X-Amz-Date'][:8]}/eu-west-1/kafka-cluster/aws4_request"


def test_google_gets_a_wrapped_access_token(cluster, topic, caplog, monkeypatch):
    monkeypatch.setattr(cluster.identity, "_answer", lambda *_: (200, {"access_token": SECRET, "expires_in": 3600}))
    check_all(cluster.plain, cluster.properties("cloud", {"oauth_cb": cloud_tokens.GOOGLE}), topic)
    header, claims, access_token = received_parts(cluster, caplog)
    assert (json.loads(header), access_token) == ({"typ": "JWT", "alg": "GOOG_OAUTH2_TOKEN"}, SECRET)
    times = {"iat": pytest.approx(time.time(), abs=300), "exp": pytest.approx(time.time() + 3600, abs=300)}
    assert json.loads(claims) == {"iss": "Google", "sub": "ann@example.test", "scope": "kafka", **times}
