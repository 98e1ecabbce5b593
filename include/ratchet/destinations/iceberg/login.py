"""Carries a REST catalog's login to Spark's workers, which need it if the catalog signs their S3 requests."""

from __future__ import annotations

import json
from typing import Any

from pyiceberg.catalog.rest import RestCatalog
from pyiceberg.catalog.rest.auth import AuthManager

from ratchet.destinations.iceberg.catalog import auth_manager, opened


class CatalogLogin(AuthManager):
    """A catalog's auth manager that logs in again after pickling. pyiceberg's own hold sessions and locks."""

    def __init__(self, catalog: RestCatalog):
        self._name, self._properties = catalog.name, json.dumps(catalog.properties)
        self._manager: AuthManager | None = auth_manager(catalog)

    def __getstate__(self) -> dict[str, Any]:
        return {**vars(self), "_manager": None}

    def auth_header(self) -> str | None:
        if self._manager is None:
            with opened(self._name, self._properties, f"catalog {self._name!r}") as catalog:
                self._manager = auth_manager(catalog)
        return self._manager.auth_header()
