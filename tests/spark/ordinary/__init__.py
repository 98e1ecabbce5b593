"""Transforms in the styles of ordinary PySpark and pandas jobs, which must be accepted or refused."""

import ratchet.testing  # noqa: F401  (lets these modules declare UDFs without a session)
