"""A lookup's secrets are masked in errors and dead-letter reasons, however a library has encoded them."""

import html
import json
from base64 import b64encode, urlsafe_b64encode
from traceback import format_exception
from urllib.parse import quote, quote_plus

import pyarrow as pa
import pytest
from requests import Request
from requests.utils import requote_uri

from ratchet import Append, Json, Pipeline, Route, Topic, lookup
from ratchet.errors import TransformError
from ratchet.testing import Record, run
from ratchet.values.endpoint import Endpoint
from ratchet.values.masking import Masker

ENCODINGS = {
    "plain": str,
    "quote": quote,
    "quote_plus": quote_plus,
    "quote twice": lambda text: quote_plus(quote_plus(text)),
    "requests": requote_uri,
    "json": lambda text: json.dumps(text)[1:-1],
    "json with slashes": lambda text: json.dumps(text)[1:-1].replace("/", "\\/"),
    "json as bytes": lambda text: repr(json.dumps(text).encode())[3:-2],
    "bytes": lambda text: repr(text.encode())[2:-1],
    "ascii": lambda text: ascii(text)[1:-1],
    "html": html.escape,
    "sql": lambda text: text.replace("'", "''"),
    "hex": lambda text: text.encode().hex(),
    "base64 in a URL": lambda text: quote(b64encode(text.encode())),
    "base64url": lambda text: urlsafe_b64encode(text.encode()).decode(),
}
ENDPOINT = Endpoint("http://rates", "ann", "pässword", extra={"key": "ab/cd+ef==", "Authorization": "Bearer t0ken"})
BASIC = Request("GET", "http://rates", auth=("ann", "pässword")).prepare().headers["Authorization"]
MESSAGE = f"503 for ann at ?key=ab/cd%2Bef%3D%3D with t0ken and {BASIC}"
MASKED = "503 for ann at ?key=*** with *** and Basic ***"


@pytest.mark.parametrize("encoding", ENCODINGS)
def test_encodings(encoding):
    for secret in ("SEKRETab/cd+ef==", "pä€ß 😀word", "a'b\"c<&>\n\\", "p%41ss%2Fw rd", "?>?>?>~~%"):
        assert Masker(frozenset([secret]))(f"[{ENCODINGS[encoding](secret)}] 100%") == "[***] 100%"


@pytest.mark.parametrize("prefix", ["", "a", "ab"])
def test_secret_inside_base64(prefix):
    masked = Masker(frozenset(["a long secret"]))(b64encode(f"{prefix}a long secret!".encode()).decode())
    assert len(masked.replace("***", "").rstrip("=")) <= 6


def test_overlapping_and_short_secrets():
    assert Masker(frozenset(["abcdef", "defghi", "no"]))("no abcdefghi ABCDEF") == "no *** ABCDEF"


def reject(rows: pa.Table) -> dict[str, pa.Table]:
    return {"rows": rows[:0], "dead_letters": rows.append_column("error", rows["a"])}


def fail(rows: pa.Table) -> dict[str, pa.Table]:
    lookup("rates")
    raise OSError(MESSAGE)


def spec_of(function: str, *, routed: bool = False) -> Pipeline:
    topic = Topic("orders", value=Json("a string"))
    parts = {"sinks": [Append("rows", columns="a string")], "transform": f"{__name__}:{function}"}
    parts = {"routes": [Route(topic, **parts)]} if routed else {"source": topic, **parts}
    return Pipeline(name="orders", lookups=["rates"], **parts)


def test_errors():
    with pytest.raises(TransformError) as caught:
        run(spec_of("fail"), [{"a": "x"}], endpoints={"rates": ENDPOINT})
    assert MASKED in str(caught.value) and "t0ken" not in "".join(format_exception(caught.value))


@pytest.mark.parametrize("routed", [False, True])
def test_reasons(routed):
    records = [Record({"a": reason}, topic="orders") for reason in (MESSAGE, None, "", "no rate")]
    letters = run(spec_of("reject", routed=routed), records, endpoints={"rates": ENDPOINT}).dead_letters
    assert list(letters.values()) == [MASKED, "given up by the transform", "", "no rate"]


def test_settings_with_secret_sounding_names_stay_readable():
    settings = {
        "auth_type": "basic",
        "auth.Method": "oauth",
        "auth-mechanism": "scram",
        "key_columns": ["region"],
        "key_field": "country",
    }
    secrets = {"key_type_secret": "first", "keytype": "second", "credentials": {"token_type": "third"}}
    endpoints = {"rates": Endpoint("http://rates", extra=settings | secrets)}
    result = run(spec_of("reject"), [{"a": "basic oauth scram region country first second third"}], endpoints=endpoints)
    assert list(result.dead_letters.values()) == ["basic oauth scram region country *** *** ***"]
