"""Load the JSON scanner, which the decoder would otherwise not use for the small batches of these tests."""

import ratchet.formats.json.scanner  # noqa: F401
