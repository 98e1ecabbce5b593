"""A client for schema registries that implement Confluent's REST API.

A rebuilt registry can give an id to another schema, so the process caches schemas only briefly. Unknown ids are not
cached here, because they may be registered later.
"""

from __future__ import annotations

import re
import ssl
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, replace
from time import monotonic
from typing import Any, cast
from urllib.parse import quote, urlsplit
from uuid import UUID

import requests
from tenacity import RetryCallState, Retrying, retry_if_exception, stop_after_delay, wait_random_exponential

from ratchet.errors import NotGranted, RatchetError, RegistryUnreachable, SettingsError
from ratchet.formats.port import NoRow, Use
from ratchet.formats.registry.login import extra_string, request_options
from ratchet.values.endpoint import Endpoint
from ratchet.values.unfit import excerpt

CONNECT_SECONDS = 5
ANSWER_SECONDS = 10
"""Read timeout."""
RETRY_SECONDS = 15
"""How long transient failures are retried."""
CACHE_SECONDS = 10
"""Long enough for a burst of small tasks to share a request, and shorter than rebuilding a registry takes."""
_MAX_REFERENCES = 50
"""Maximum length of a chain of references."""
_ACCEPTED = "application/vnd.schemaregistry.v1+json, application/json"
_UNKNOWN = (40401, 40402, 40403)
"""Registry error codes for an unknown subject, version and schema."""
_PROBE_PATH = "/schemas/types"
"""An endpoint that every registry has, unlike the one for GUIDs."""

SchemaId = int | UUID
"""A registry-specific integer id, or a GUID that is the same in every registry."""


@dataclass(frozen=True)
class RegisteredSchema:
    """A registered schema with its references."""

    text: str
    kind: str
    """`"AVRO"`, `"JSON"` or `"PROTOBUF"`."""
    references: tuple[RegisteredSchema, ...] = ()
    name: str = ""
    """The name under which the referring schema imports this one."""

    def dependencies(self) -> tuple[RegisteredSchema, ...]:
        """Return all transitive references once each, in dependency order."""
        ordered: dict[RegisteredSchema, None] = {}
        for each in self.references:
            ordered |= dict.fromkeys((*each.dependencies(), each))
        return tuple(ordered)


@dataclass(frozen=True)
class Version:
    """One version of a subject."""

    subject: str
    number: int
    id: int
    schema: RegisteredSchema

    def __str__(self) -> str:
        return f"version {self.number} of subject {self.subject}"


class SchemaStore(dict[str, Endpoint], ABC):
    """Endpoints that resolve schema ids themselves, instead of the process cache."""

    def __init__(self, endpoints: Mapping[str, Endpoint]):
        super().__init__(endpoints)
        self.registries: set[str] = set()
        """The connections that decoders use as registries. A custom format may have others."""

    @abstractmethod
    def schema(
        self, connection: str, subject: str, schema_id: SchemaId, fetch: Callable[[], RegisteredSchema]
    ) -> RegisteredSchema:
        """Return a schema, or raise NoRow. `fetch` asks the registry."""


_known: dict[tuple[str, str, SchemaId], tuple[RegisteredSchema, float]] = {}
"""Schemas and their expiry by URL, subject and id. An id is unique only within the context of a subject."""


class Registry:
    """The schema registry of one connection.

    Transient failures raise RegistryUnreachable. Rejected credentials, or a server that is not a registry, raise
    SettingsError with the connection id and a remedy.
    """

    def __init__(self, connection: str, endpoint: Endpoint, subject: str = "", store: SchemaStore | None = None):
        self._store = store
        if store is not None:
            store.registries.add(connection)
        parts = urlsplit(endpoint.url)
        self._connection, self._url = connection, endpoint.url.rstrip("/")
        self._where = f"{parts.scheme}://{parts.netloc.rpartition('@')[2]}{parts.path}"
        self._session = requests.Session()
        self._session.headers["Accept"] = _ACCEPTED
        self._options = request_options(f"connection {connection!r}", endpoint)
        context = extra_string(f"connection {connection!r}", endpoint, "context")
        self._context = f":.{context.strip(':').removeprefix('.')}:" if context else ""
        self._subject = self._context + subject
        self._unknown_ids: list[int] = endpoint.extra.get("unknown_ids", [])
        if not isinstance(self._unknown_ids, list) or any(type(each) is not int for each in self._unknown_ids):
            raise SettingsError(f"connection {connection!r}: 'unknown_ids' in its extra must be a list of integers")

    @classmethod
    def of(cls, connection: str, use: Use) -> Registry:
        """Return the registry for a decoder, which looks ids up under the subject of its topic."""
        store = use.endpoints if isinstance(use.endpoints, SchemaStore) else None
        return cls(connection, use.endpoint(connection), f"{use.topic}-{use.part}" if use.topic else "", store)

    def schema(self, number: SchemaId) -> RegisteredSchema:
        """Fetch a schema. Raises NoRow if the id is unknown, or is a GUID and the registry does not support those."""
        if self._store is not None:
            subject = self._subject.removeprefix(self._context)
            return self._store.schema(self._connection, subject, number, lambda: self.fetch(number))
        key = self._url, self._subject, number
        known = _known.get(key)
        if known is None or known[1] <= monotonic():
            known = _known[key] = self.fetch(number), monotonic() + CACHE_SECONDS
        return known[0]

    def fetch(self, number: SchemaId) -> RegisteredSchema:
        """Like `schema`, but always send a request."""
        response = self._by_id(number) if isinstance(number, int) else self._by_guid(number)
        if response is None:
            raise NoRow(f"the value: schema {number} is not in the registry at {self._where}{_hint(number)}")
        return self._registered(response, f"schema {number}", self._subject)

    def _by_id(self, number: int) -> dict[str, Any] | None:
        def request(subject: str) -> requests.Response:
            return self._request(f"/schemas/ids/{number}" + (f"?subject={quote(subject, safe='')}" if subject else ""))

        response = request(self._subject)
        # Producers with another subject name strategy do not register under the topic's subject.
        # After a 403 the subject's context is unknown, and the default one may use the id for another schema.
        missing = response.status_code == 404 or (response.status_code == 403 and self._context)
        if missing and self._subject != self._context:
            response = request(self._context)
        try:
            return self._read(response)
        except NotGranted as error:
            if number in self._unknown_ids:
                return None
            raise NotGranted(
                f"{error}. Some registries also answer 403 for an unknown id: if schema {number} does not exist, add "
                f'{{"unknown_ids": [{number}]}} to the extra to make its records dead letters. If it belongs to '
                'another subject, name its context there, which is {"context": "."} by default'
            ) from None

    def _by_guid(self, guid: UUID) -> dict[str, Any] | None:
        response = self._request(f"/schemas/guids/{guid}")
        is_unknown_page = response.status_code == 404 and _code(_json(response)) not in _UNKNOWN
        # A registry without GUID support makes the record invalid. Any other server means a wrong connection.
        if is_unknown_page and isinstance(_json(self._request(_PROBE_PATH)), list):
            raise NoRow(
                f"the value: found schema {guid}, and the registry at {self._where} knows no GUIDs; have producers "
                "write ids in front of the value, by Confluent's PrefixSchemaIdSerializer"
            )
        return self._read(response)

    def version(self, subject: str, number: int | None = None) -> Version:
        """Fetch a version of a subject, by default the latest. Raises SettingsError if it does not exist."""
        qualified = _qualified(subject, self._context)
        path = f"/subjects/{quote(qualified, safe='')}/versions/{'latest' if number is None else number}"
        response = self._get(path)
        label = (
            f"subject {excerpt(subject)!r}" if number is None else f"version {number} of subject {excerpt(subject)!r}"
        )
        if response is None:
            raise SettingsError(
                f"connection {self._connection!r}: {label} is not in the registry at {self._where}. Use the subject "
                "under which the producers register their schemas"
            )
        version_number, schema_id = response.get("version"), response.get("id")
        if not isinstance(version_number, int) or not isinstance(schema_id, int):
            raise self._no_registry(f"its response for {label} lacks a version number or id")
        try:
            return Version(subject, version_number, schema_id, self._registered(response, label, qualified))
        except NoRow as reason:
            raise SettingsError(f"connection {self._connection!r}: {str(reason).removeprefix('the value: ')}") from None

    def register(self, subject: str, schema: str) -> int:
        """Return the id of an Avro schema, registering it if needed. Raises SettingsError if it is rejected."""
        path, payload = f"/subjects/{quote(_qualified(subject, self._context), safe='')}", {"schema": schema}
        # Look it up first, so that read-only credentials can use an existing schema.
        response = self._read_post_response(self._request(path, payload), subject)
        if response is None:
            response = self._read_post_response(self._request(f"{path}/versions", payload), subject)
        number = (response or {}).get("id")
        if not isinstance(number, int) or isinstance(number, bool) or not 0 <= number < 1 << 31:
            raise self._no_registry(f"its response for a schema of subject {excerpt(subject)!r} has no 4-byte id")
        return number

    def _read_post_response(self, response: requests.Response, subject: str) -> dict[str, Any] | None:
        """Parse the response to a posted schema. Returns None if the schema is not registered."""
        if response.status_code in (409, 422):
            body = _json(response)
            reason = cast("dict[str, Any]", body).get("message") if isinstance(body, dict) else response.text
            raise SettingsError(
                f"connection {self._connection!r}: the registry at {self._where} rejected the schema for subject "
                f"{excerpt(subject)!r}: HTTP {response.status_code}: {excerpt(str(reason))}"
            )
        return self._read(response)

    def _registered(self, body: dict[str, Any], name: str, own_subject: str, depth: int = 0) -> RegisteredSchema:
        if depth > _MAX_REFERENCES:
            raise NoRow(f"the value: {name} is reached by more than {_MAX_REFERENCES} references")
        text = body.get("schema")
        if not isinstance(text, str):
            raise self._no_registry(f"its response for {name} has no schema")
        references: list[RegisteredSchema] = []
        for reference in cast("list[dict[str, Any]]", body.get("references") or []):
            referrer = _qualified(str(body.get("subject") or ""), own_subject)
            subject, version = _qualified(str(reference.get("subject")), referrer), reference.get("version")
            # Old records still need versions that have been soft-deleted since.
            response = self._get(f"/subjects/{quote(subject, safe='')}/versions/{version}?deleted=true")
            if response is None:
                raise NoRow(
                    f"the value: {name} refers to version {version} of subject {excerpt(subject)!r}, which is not in "
                    f"the registry at {self._where}"
                )
            label = f"version {version} of subject {excerpt(subject)!r}"
            dependency = self._registered(response, label, subject, depth + 1)
            references.append(replace(dependency, name=str(reference.get("name"))))
        return RegisteredSchema(text, str(body.get("schemaType") or "AVRO"), tuple(references))

    def _get(self, path: str) -> dict[str, Any] | None:
        """Return a resource as JSON, or None if the registry reports that it does not exist."""
        return self._read(self._request(path))

    def _request(self, path: str, payload: dict[str, str] | None = None) -> requests.Response:
        """Send a GET, or a POST if there is a body, retrying transient failures."""
        limits = (CONNECT_SECONDS, ANSWER_SECONDS)

        def answer() -> requests.Response:
            if payload is None:
                response = self._session.get(self._url + path, timeout=limits, **self._options)
            else:
                # Following a redirect could drop the body.
                response = self._session.post(
                    self._url + path, json=payload, timeout=limits, allow_redirects=False, **self._options
                )
            if response.status_code == 429 or response.status_code >= 500:
                raise _TransientResponse(response)
            return response

        retrying = Retrying(
            retry=retry_if_exception(_is_transient),
            stop=stop_after_delay(RETRY_SECONDS),
            wait=wait_random_exponential(0.2, max=3),
            retry_error_callback=_last,
        )
        try:
            return retrying(answer)
        except (requests.RequestException, _TransientResponse, OSError, ValueError) as error:
            raise self._translate_error(error) from error

    def _read(self, response: requests.Response) -> dict[str, Any] | None:
        if response.status_code in (401, 403):
            refused = SettingsError if response.status_code == 401 else NotGranted
            right = "read" if response.request.method == "GET" else "read and write"
            raise refused(
                f"connection {self._connection!r}: the registry at {self._where} returned {response.status_code} "
                f"{response.reason}. Check the connection's login and password or the token in its extra, or grant it "
                f"{right} access"
            )
        body = _json(response)
        if response.status_code == 200 and isinstance(body, dict):
            return cast("dict[str, Any]", body)
        if response.status_code == 404 and _code(body) in _UNKNOWN:
            return None
        raise self._no_registry(f"it returned {response.status_code} {response.reason}: {excerpt(response.text)}")

    def _translate_error(self, error: Exception) -> RatchetError:
        """Translate a request failure into a ratchet error."""
        match error:
            case _TransientResponse():
                reason = f"it returned {error.response.status_code} {error.response.reason}"
            case requests.exceptions.SSLError() if not _is_transient(error):
                return SettingsError(
                    f"connection {self._connection!r}: TLS connection to the registry at {self._where} failed: "
                    f'{_cause(error)}. Set its CA certificate file in the extra, for example {{"ca": '
                    '"/etc/ssl/registry.pem"}'
                )
            case requests.exceptions.Timeout():
                reason = f"no response within {ANSWER_SECONDS} s"
            case requests.exceptions.ConnectionError() | requests.exceptions.ChunkedEncodingError():
                reason = _cause(error)
            case _:
                # Retrying cannot fix an invalid URL, a redirect loop or a missing CA file.
                return SettingsError(
                    f"connection {self._connection!r}: request to the registry at {self._where} failed: "
                    f"{_cause(error)}. Check the connection's host and extra"
                )
        return RegistryUnreachable(
            f"connection {self._connection!r}: the schema registry at {self._where} is unreachable: {reason}. Check "
            "that it is running and that the connection is correct"
        )

    def _no_registry(self, reason: str) -> SettingsError:
        return SettingsError(
            f"connection {self._connection!r}: the server at {self._where} is not a Confluent-compatible schema "
            f"registry: {reason}. Check the URL, which for Apicurio ends with /apis/ccompat/v7"
        )


class _TransientResponse(Exception):
    """The registry responded with 429 or a server error."""

    def __init__(self, answer: requests.Response):
        super().__init__()
        self.response = answer


def _qualified(subject: str, referrer: str) -> str:
    """Put a subject into the context of another one, unless it names its own."""
    context = re.match(r":\.[^:]*:", referrer)
    return context[0] + subject if context and not subject.startswith(":.") else subject


def _json(answer: requests.Response) -> object:
    try:
        return answer.json()
    except ValueError:
        return None


def _code(body: object) -> object:
    return cast("dict[str, Any]", body).get("error_code") if isinstance(body, dict) else None


def _is_transient(error: BaseException) -> bool:
    if isinstance(error, requests.exceptions.SSLError):
        # A restarting server can interrupt the handshake, but an untrusted certificate is permanent.
        return not any(isinstance(each, ssl.SSLCertVerificationError) for each in _chain(error))
    transient = requests.exceptions.ConnectionError | requests.exceptions.Timeout
    return isinstance(error, transient | requests.exceptions.ChunkedEncodingError | _TransientResponse)


def _chain(error: BaseException | None) -> Iterator[BaseException]:
    """Yield an exception, its contexts and the exceptions that they wrap."""
    while error is not None:
        yield error
        held = [each for each in error.args if isinstance(each, BaseException)]
        reason = getattr(held[0], "reason", None) if held else None
        yield from held
        if isinstance(reason, BaseException):
            yield from _chain(reason)
        error = error.__context__


def _last(state: RetryCallState) -> requests.Response:
    assert state.outcome is not None
    return state.outcome.result()


def _cause(error: BaseException) -> str:
    """Return the root cause's message, without urllib3's wrappers and object addresses."""
    while error.__context__ is not None:
        error = error.__context__
    return excerpt(re.sub(r"<[^>]* at 0x[0-9a-f]+>[,:]? ?", "", str(error))) or type(error).__name__


def _hint(number: SchemaId) -> str:
    """Explain id 0: Apicurio 2 serializers write eight-byte ids by default, whose first four bytes are zero."""
    return "; Apicurio's serializers write ids of 4 bytes by `apicurio.registry.as-confluent`" if number == 0 else ""
