"""moto's STS and S3 and a small REST catalog, behind a check of credentials that moto does not make."""

import hmac
import json
import re
from collections.abc import Iterator
from contextlib import contextmanager
from hashlib import sha256
from pathlib import Path
from threading import Thread

KEY, SECRET, REGION = "AKIADUMMYDUMMY", "canary-of-aws-5d1e", "us-east-1"
ACCOUNT = "123456789012"
ROLE = f"arn:aws:iam::{ACCOUNT}:role/writer"


def signature(secret: str, scope: str, time: str, canonical_request: list[str]) -> str:
    """Signature Version 4, computed without botocore."""
    key = f"AWS4{secret}".encode()
    for part in scope.split("/"):
        key = hmac.digest(key, part.encode(), "sha256")
    digest = sha256("\n".join(canonical_request).encode()).hexdigest()
    return hmac.digest(key, f"AWS4-HMAC-SHA256\n{time}\n{scope}\n{digest}".encode(), "sha256").hex()


class Cloud:
    """Only an assumed role may use S3 and the catalog."""

    def __init__(self, home: Path):
        from moto.server import DomainDispatcherApplication, create_backend_app

        self._home, self._moto = home, DomainDispatcherApplication(create_backend_app)
        self.url = ""
        self.expired: set[str] = set()
        self.sts_error: tuple[int, str] | None = None
        self.vends = False

    @contextmanager
    def serving(self, tls: tuple[Path, Path] | None = None) -> Iterator[str]:
        from werkzeug import Request
        from werkzeug.serving import make_server

        with make_server("127.0.0.1", 0, Request.application(self._answer), threaded=True, ssl_context=tls) as server:
            Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
            try:
                yield f"{'https' if tls else 'http'}://127.0.0.1:{server.port}"
            finally:
                server.shutdown()

    @property
    def sessions(self) -> dict:
        from moto.sts.models import sts_backends

        return {role.access_key_id: role for role in sts_backends[ACCOUNT]["aws"].assumed_roles}

    def session(self, key: str, token: str | None):
        """Return the role session with these credentials, if it is valid."""
        session = self.sessions.get(key)
        return session if session and session.session_token == token and key not in self.expired else None

    def expire(self) -> None:
        self.expired.update(self.sessions)

    def connection(self, **extra) -> dict:
        endpoints = {"endpoint_url": self.url, "service_config": {"sts": {"endpoint_url": self.url}}}
        extra = {"role_arn": ROLE, "region_name": REGION, **endpoints, **extra}
        return {"conn_type": "aws", "login": KEY, "password": SECRET, "extra": extra}

    def catalog_connection(self, **extra) -> dict:
        extra = {"rest.sigv4-enabled": True, "rest.signing-name": "glue", **extra}
        return {"conn_type": "iceberg", "host": f"{self.url}/iceberg", "extra": extra}

    def assume(self) -> tuple[str, str, str]:
        from moto.sts.models import sts_backends

        role = sts_backends[ACCOUNT]["aws"].assume_role(REGION, "test", ROLE, None, 3600, None)
        return role.access_key_id, role.secret_access_key, role.session_token

    def filesystem(self):
        from pyarrow.fs import S3FileSystem

        keys = dict(zip(("access_key", "secret_key", "session_token"), self.assume(), strict=True))
        return S3FileSystem(**keys, region=REGION, endpoint_override=self.url, allow_bucket_creation=True)

    def catalog(self):
        from pyiceberg.catalog.sql import SqlCatalog

        return SqlCatalog("c", uri=f"sqlite:///{self._home}/catalog", warehouse="s3://lake/ice", **self._s3())

    def _s3(self) -> dict[str, str]:
        names = "s3.access-key-id", "s3.secret-access-key", "s3.session-token", "s3.endpoint", "s3.region"
        return dict(zip(names, (*self.assume(), self.url, REGION), strict=True))

    def _answer(self, request):
        from werkzeug import Response

        if request.path == "/":
            if self.sts_error is None:
                return self._moto
            status, code = self.sts_error
            return Response(f"<ErrorResponse><Error><Code>{code}</Code></Error></ErrorResponse>", status)
        fields = dict(re.findall(r"(\w+)=([^,]+)", request.headers.get("Authorization", "")))
        key, _, scope = fields.get("Credential", "").partition("/")
        session = self.session(key, request.headers.get("X-Amz-Security-Token"))
        if not request.path.startswith("/iceberg/"):
            if session:
                return self._moto
            request.get_data()
            status, code = (400, "ExpiredToken") if key in self.expired else (403, "AccessDenied")
            return Response(f"<Error><Code>{code}</Code></Error>", status)
        if not self.vends:
            names = fields.get("SignedHeaders", "host")
            headers = [f"{name}:{request.headers[name]}" for name in names.split(";")]
            body = sha256(request.get_data()).hexdigest()
            signed = [request.method, request.path, request.query_string.decode(), *headers, "", names, body]
            expected = session and signature(session.secret_access_key, scope, request.headers["X-Amz-Date"], signed)
            if fields.get("Signature", "") != expected or f"/{REGION}/glue/" not in scope:
                state = "expired" if key in self.expired else "invalid"
                return Response(json.dumps({"message": f"The security token included in the request is {state}"}), 403)
        status, document = self._rest(request.path.split("/")[3:], request.get_data())
        return Response(json.dumps(document), status)

    def _rest(self, path: list[str], body: bytes) -> tuple[int, dict]:
        from pyiceberg.catalog.rest import CreateTableRequest
        from pyiceberg.table import CommitTableRequest

        if path == ["config"]:
            return 200, {"defaults": {}, "overrides": {}}
        with self.catalog() as catalog:
            if len(path) == 3:
                new = CreateTableRequest.model_validate({"location": None, **json.loads(body)})
                catalog.create_namespace_if_not_exists(path[1])
                table = catalog.create_table((path[1], new.name), new.table_schema, properties=new.properties)
            elif not catalog.table_exists(name := (path[1], path[3])):
                return 404, {"error": {"message": "no table", "type": "NoSuchTableException", "code": 404}}
            else:
                table = catalog.load_table(name)
                if body:
                    commit = CommitTableRequest.model_validate_json(body)
                    table = catalog.commit_table(table, commit.requirements, commit.updates)
        return 200, {
            "metadata-location": table.metadata_location,
            "metadata": json.loads(table.metadata.model_dump_json()),
            "storage-credentials": [{"prefix": "s3://lake", "config": self._s3()}] if self.vends else [],
        }
