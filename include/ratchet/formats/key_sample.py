"""Lists the fields for which a sample of Kafka keys would be rejected."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import pyarrow as pa

from ratchet.formats.envelope import HEADERS
from ratchet.formats.key_fields import StructuredDecoder, WholeKeyDecoder
from ratchet.formats.port import Decoder, Use
from ratchet.formats.unwrapping import decoder_of
from ratchet.spec.source import DeclaredFormat


def undeclared_fields(declared: DeclaredFormat, use: Use, keys: Sequence[tuple[bytes, object]]) -> set[str]:
    """Examine one or more keys, each with the headers of its record. Invalid keys are skipped."""
    names: set[str] = set()

    def watch(decoder: Decoder, _: DeclaredFormat) -> Decoder:
        return WholeKeyDecoder(decoder, (), names.update) if isinstance(decoder, StructuredDecoder) else decoder

    values, headers = zip(*keys, strict=True)
    decoder_of(declared, replace(use, watch=watch)).decode(pa.array(values, pa.binary()), pa.array(headers, HEADERS))
    return names
