"""Lists the page's routes in any supported version of FastAPI."""

from typing import Any

from fastapi import routing

from ratchet.page.app import make
from ratchet.page.assets import FILES


def api_routes() -> list[Any]:
    """Return all routes but the static files. Newer versions of FastAPI nest those of included routers."""
    flatten = getattr(routing, "iter_route_contexts", iter)
    return [route for route in flatten(make().routes) if route.path not in FILES]
