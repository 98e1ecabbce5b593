"""The bundle built from `web/`. It contains no data, so it needs no authentication."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from fastapi import APIRouter
from fastapi.responses import FileResponse

BUILT = Path(__file__).with_name("static")
FILES = {"/": "index.html", "/page.js": "page.js", "/page.css": "page.css"}
_HEADERS = {
    # Airflow's UI shows it in a frame.
    "Content-Security-Policy": "default-src 'self'; style-src 'self' 'unsafe-inline'; img-src 'self' data:; "
    "frame-ancestors 'self'; base-uri 'none'; form-action 'none'; object-src 'none'",
    "X-Content-Type-Options": "nosniff",
    # File names do not change between versions, so browsers must revalidate.
    "Cache-Control": "no-cache",
}


def router() -> APIRouter:
    """Serve exactly the files in FILES."""
    routes = APIRouter(include_in_schema=False)
    for path, name in FILES.items():
        routes.add_api_route(path, _endpoint(BUILT / name), response_class=FileResponse)
    return routes


def _endpoint(file: Path) -> Callable[[], FileResponse]:
    def serve() -> FileResponse:
        return FileResponse(file, headers=_HEADERS)

    return serve
